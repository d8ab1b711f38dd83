//! Messages about capacity: the load of a board, and whether the mesh survives the next board failure.

use core::fmt;

use super::{Explain, Terms};
use crate::interface::capacity::{BoardUse, InstanceUse, Shortage, Survival};
use crate::policy::capacity::{Resource, SYSTEM_MIB};

/// The most instances or boards that a sentence names. The others are only counted.
const NAMED_MAX: usize = 4;

impl fmt::Display for InstanceUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let source = match (self.need.reserved_mib, self.need.measured_mib) {
            (0, 0) => "the minimum",
            (0, _) => "its measured peak",
            _ => "reserved",
        };
        let heavy = if self.need.is_heavy { " and a slot" } else { "" };
        write!(f, "`{}` counts {} MiB ({source}){heavy}", self.instance, self.need.memory_mib())
    }
}

impl fmt::Display for BoardUse {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { capacity, other_mib, own, kept, spare, .. } = self;
        let deaths =
            if *spare == 1 { "1 board dies".to_owned() } else { format!("{spare} boards die") };
        write!(
            f,
            "of its {} MiB, {SYSTEM_MIB} are for the system, {other_mib} for other programs, {} for its services, and {} for those \
             that it takes over if {deaths}; {} MiB are free. Instances: {} and {} to take over, of {}. Heavy \
             ones: {} and {} to take over, of {}",
            capacity.total_mib,
            own.memory_mib,
            kept.memory_mib,
            capacity.memory_mib.saturating_sub(own.memory_mib + kept.memory_mib),
            own.instances,
            kept.instances,
            capacity.instances,
            own.heavy,
            kept.heavy,
            capacity.slots,
        )
    }
}

impl Explain for Survival {
    fn explain(&self, f: &mut fmt::Formatter<'_>, terms: &Terms) -> fmt::Result {
        if !self.holds() {
            return write!(
                f,
                "the mesh does not survive the death of every board: {}",
                self.gaps(terms).join("; ")
            );
        }
        f.write_str("the mesh survives the death of any one board")?;
        match (self.spare, self.is_spare_kept) {
            (1, _) => {}
            (spare, true) => write!(f, ", and its standbys keep capacity for {spare} deaths")?,
            (spare, false) => {
                write!(f, ", but its standbys lack the capacity for {spare} deaths: add a board")?
            }
        }
        match self.unwanted {
            0 => Ok(()),
            count => write!(f, "; instances with `spare = 0` are not counted ({count})"),
        }
    }
}

impl Survival {
    fn gaps(&self, terms: &Terms) -> Vec<String> {
        let mut gaps = Vec::new();
        if !self.needed_voters.is_empty() {
            let voters = self.needed_voters.join(" or ");
            gaps.push(format!(
                "without {voters}, too few voters are left to decide (three boards must be up and healthy)"
            ));
        }
        if !self.without_standby.is_empty() {
            let slots = match self.missing.heavy {
                0 => String::new(),
                1 => " and 1 slot".to_owned(),
                heavy => format!(" and {heavy} slots"),
            };
            let (names, mib) = (named(&self.without_standby), self.missing.memory_mib);
            gaps.push(format!("no standby is up for {names} (other boards that fit must have {mib} MiB{slots} free; {} says what they lack)", terms.ps));
        }
        if !self.not_ready.is_empty() {
            gaps.push(format!(
                "no standby is ready for {} ({} says why)",
                named(&self.not_ready),
                terms.ps
            ));
        }
        gaps.extend(self.shortages.iter().take(NAMED_MAX).map(Shortage::to_string));
        gaps
    }
}

impl fmt::Display for Shortage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { board, missing, .. } = self;
        let what = match self.resource {
            Resource::Memory => format!("{missing} MiB of memory"),
            Resource::Slots => format!("slots for heavy instances ({missing})"),
            Resource::Instances => format!("places for instances ({missing})"),
        };
        match &self.after_death_of {
            Some(dead) => write!(f, "{board} would lack {what} for the services of {dead}"),
            None => write!(f, "{board} lacks {what} for its own services"),
        }
    }
}

fn named(names: &[String]) -> String {
    let shown: Vec<String> = names.iter().take(NAMED_MAX).map(|name| format!("`{name}`")).collect();
    match names.len() - shown.len() {
        0 => shown.join(", "),
        more => format!("{} and {more} more", shown.join(", ")),
    }
}
