//! Builds `init/init.c` into a program that needs no library. `src/init.rs` includes it.

use std::path::PathBuf;

const SOURCE: &str = "init/init.c";

fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed={SOURCE}");
    let program = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default()).join("init");
    let mut compiler = cc::Build::new().pic(false).debug(false).get_compiler().to_command();
    compiler.args(["-Os", "-s", "-static", "-nostdlib", "-ffreestanding", "-fno-stack-protector"]);
    compiler.args(["-fno-pie", "-fno-unwind-tables", "-fno-asynchronous-unwind-tables"]);
    let built = compiler.args(["-Wl,-z,noexecstack", SOURCE, "-o"]).arg(&program).output()?;
    if !built.status.success() {
        let message = String::from_utf8_lossy(&built.stderr).replace('\n', " ");
        println!("cargo::warning=`init: true` will have no effect on containers: {message}");
        std::fs::write(program, [])?;
    }
    Ok(())
}
