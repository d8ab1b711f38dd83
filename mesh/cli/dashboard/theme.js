// Chooses the light or the dark theme. It is a classic script, so that it runs before the first paint.

{
  const KEY = "hedgerow-theme";
  const system = matchMedia("(prefers-color-scheme: dark)");
  const root = document.documentElement;
  const systemTheme = () => (system.matches ? "dark" : "light");

  const follow = () => {
    try {
      root.dataset.theme = localStorage.getItem(KEY) ?? systemTheme();
    } catch {
      root.dataset.theme = systemTheme();
    }
  };

  addEventListener("switch-theme", () => {
    const theme = root.dataset.theme === "dark" ? "light" : "dark";
    root.dataset.theme = theme;
    try {
      // Whoever switches back to the theme of the system follows the system again.
      if (theme === systemTheme()) localStorage.removeItem(KEY);
      else localStorage.setItem(KEY, theme);
    } catch {
      // Without storage, the choice lasts until the page is closed.
    }
  });
  system.addEventListener("change", follow);
  follow();
}
