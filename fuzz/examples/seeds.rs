//! `cargo run -p hedgerow-fuzz --example seeds`
//!
//! Regenerates the seeds under `fuzz/corpus/`, after a change of the wire format. Other files stay, because they are
//! regression inputs.

use std::path::Path;

fn main() -> std::io::Result<()> {
    let corpus = Path::new(env!("CARGO_MANIFEST_DIR")).join("corpus");
    for target in hedgerow_fuzz::TARGETS {
        let folder = corpus.join(target.name);
        std::fs::create_dir_all(&folder)?;
        let mut total_bytes = 0;
        for (name, bytes) in (target.seeds)() {
            total_bytes += bytes.len();
            std::fs::write(folder.join(format!("seed-{name}")), bytes)?;
        }
        println!("{}: {total_bytes} bytes", folder.display());
    }
    Ok(())
}
