//! The command `delta`: deltas between files or folders. It needs no board.

use std::path::PathBuf;

use clap::Subcommand;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use hedgerow_replication::delta::Effort;
use hedgerow_replication::delta::files::{self, FileError, Summary};

use crate::base::context::Context;
use crate::base::exit::{Exit, Failure, Outcome};
use crate::base::output::Output;

/// The subcommands of `delta`.
#[derive(Subcommand, Debug)]
pub(crate) enum DeltaCommand {
    /// Write the delta that turns OLD into NEW.
    ///
    /// It carries content, names, permissions and links, but no owners or times.
    Make {
        /// The file or folder that the receiver has.
        old: PathBuf,
        /// The file or folder that the receiver shall get.
        new: PathBuf,
        #[command(flatten)]
        target: Target,
        /// More effort gives a smaller delta, and takes longer.
        #[arg(long, default_value_t, value_parser = effort_parser())]
        effort: Effort,
    },
    /// Make the new file or folder from OLD and a delta. OLD stays as it is.
    Apply {
        /// The file or folder from which the delta was made.
        old: PathBuf,
        /// The delta.
        delta: PathBuf,
        #[command(flatten)]
        target: Target,
    },
    /// Check a delta for damage, and show what it consists of.
    Inspect {
        /// The delta.
        delta: PathBuf,
    },
}

/// The place of a result.
#[derive(clap::Args, Debug)]
pub(crate) struct Target {
    /// Where to write the result. It must not exist yet.
    #[arg(short, long, value_name = "PATH")]
    out: PathBuf,
    // This option replaces the global `--output`, which would take `-o`. clap propagates its value to the global
    // option.
    /// How to print: for people, or for programs.
    #[arg(long, value_enum, default_value_t = Output::Text)]
    output: Output,
}

/// Runs a subcommand.
///
/// # Errors
/// A file cannot be read or written, or the delta is damaged or made from other files.
pub(crate) fn run(context: &Context, command: DeltaCommand) -> Outcome {
    match command {
        DeltaCommand::Make { old, new, target, effort } => {
            let summary = files::make(&old, &new, &target.out, effort)?;
            let (path, bytes) = (target.out.display(), summary.delta_bytes);
            context.show(&summary, |_| format!("Wrote {path}: {bytes} bytes."))
        }
        DeltaCommand::Apply { old, delta, target } => {
            files::apply(&old, &delta, &target.out)?;
            let path = target.out.display().to_string();
            context
                .show(&serde_json::json!({ "out": path }), |_| format!("Wrote {path}, verified."))
        }
        DeltaCommand::Inspect { delta } => context.show(&files::inspect(&delta)?, describe),
    }
}

fn describe(summary: &Summary) -> String {
    let makeup = &summary.makeup;
    let lines = [
        ("result", if summary.folder { "a folder" } else { "a file" }.to_owned()),
        ("old snapshot", summary.from.clone().unwrap_or_else(|| "none".to_owned())),
        ("new snapshot", summary.to.clone()),
        ("delta", format!("{} bytes, all checksums are right", summary.delta_bytes)),
        ("frames", summary.frames.to_string()),
        ("chunks", format!("{} kept, {} new", makeup.kept_chunks, makeup.new_chunks)),
        ("copies", format!("{} bytes of the new chunks", makeup.copied_bytes)),
        ("differences", format!("{} bytes", makeup.difference_bytes)),
        ("literals", format!("{} bytes", makeup.literal_bytes)),
    ];
    lines.map(|(name, value)| format!("{name:<13}{value}")).join("\n")
}

fn effort_parser() -> impl TypedValueParser<Value = Effort> {
    PossibleValuesParser::new(Effort::ALL.map(Effort::name)).map(|name| {
        Effort::ALL.into_iter().find(|effort| effort.name() == name).unwrap_or_default()
    })
}

impl From<FileError> for Failure {
    fn from(error: FileError) -> Self {
        let (exit, code) = match &error {
            FileError::Io { error, .. } if error.kind() == std::io::ErrorKind::NotFound => {
                (Exit::NotFound, "not-found")
            }
            FileError::Exists(_) => (Exit::Failed, "exists"),
            FileError::OtherOld(_) => (Exit::Failed, "other-old"),
            FileError::NoDelta(_) | FileError::Refused { .. } => (Exit::Failed, "delta-damaged"),
            _ => (Exit::Failed, "failed"),
        };
        Self::new(exit, code, error.to_string())
    }
}
