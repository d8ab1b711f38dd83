"""The table and the plot. `steps` maps the name of a step to the bytes and the CPU seconds of each program."""

from math import log2
from statistics import geometric_mean, median

EFFORTS = ["fastest", "fast", "normal", "smallest"]
OURS = "normal"
BYTES, CPU = 0, 1
# Headers decide the size of a smaller delta.
AVERAGED_FROM_BYTES = 4000


def is_averaged(step):
    return min(size for size, _ in step.values()) >= AVERAGED_FROM_BYTES


def ratios(steps, program, what, peer="xdelta3"):
    return [step[program][what] / step[peer][what] for step in steps.values() if is_averaged(step)]


def table(steps):
    programs = [OURS, "one-shot", "xdelta3", "zstd -3", "rsync"]
    rows = [["step: kB (CPU ms)", "Hedgerow", *programs[1:], "bytes ÷ xdelta3", "bytes ÷ zstd", "CPU ÷ xdelta3"]]
    for name, step in steps.items():
        cells = [f"{step[program][BYTES] / 1000:,.1f} ({step[program][CPU] * 1000:.0f})" for program in programs]
        pairs = [("xdelta3", BYTES), ("zstd -3", BYTES), ("xdelta3", CPU)]
        cells += [f"{step[OURS][what] / step[peer][what]:.2f}" for peer, what in pairs]
        rows.append([name if is_averaged(step) else f"{name}, not averaged", *cells])
    widths = [max(map(len, column)) for column in zip(*rows)]
    rows.insert(1, ["-" * (width - 1) + ":" for width in widths])
    return "\n".join("| " + " | ".join(map(str.rjust, row, widths)) + " |" for row in rows)


def summary(steps):
    sizes = ratios(steps, OURS, BYTES)
    kept, once = (geometric_mean(ratios(steps, program, CPU)) for program in [OURS, "one-shot"])
    return (
        f"bytes ÷ xdelta3: geometric mean {geometric_mean(sizes):.2f}, median {median(sizes):.2f}\n"
        f"bytes ÷ zstd -3: at most {max(ratios(steps, OURS, BYTES, 'zstd -3')):.2f}\n"
        f"CPU ÷ xdelta3: geometric mean {kept:.2f} with a kept index, {once:.2f} one-shot"
    )


def plot(steps):
    """Bytes against CPU on logarithmic axes. Each program has a line of its own, so that no labels overlap."""
    programs = next(iter(steps.values()))
    points = [(*(geometric_mean(ratios(steps, name, what)) for what in (BYTES, CPU)), name) for name in programs]
    lines, above = ["bytes ÷ xdelta3 (geometric means; lower left is better)"], max(points)[0]

    def column(cpu):
        return max(0, round(log2(cpu * 8) * 14))

    for size, cpu, name in sorted(points, reverse=True):
        lines += ["      │"] * round(log2(above / size) * 3)
        label = f"● Hedgerow {name}" if name in [*EFFORTS, "one-shot"] else f"○ {name}"
        lines.append(f"{size:5.2f} ┤{' ' * column(cpu)}{label}")
        above = size
    ticks = "".join(f"{cpu:<14}" for cpu in [0.125, 0.25, 0.5, 1])
    return "\n".join([*lines, "      └" + "┬─────────────" * 4, f"       {ticks}CPU ÷ xdelta3"])
