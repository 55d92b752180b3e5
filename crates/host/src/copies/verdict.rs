//! The rules that tell a copy from a host that has moved.

use crate::Reachability;

/// What a starting host has found out about its identity.
pub(super) struct Evidence {
    /// What is at the address of the previous start.
    pub(super) original: Reachability,
    pub(super) has_new_address: bool,
    pub(super) has_copied_files: bool,
    /// A call to the previous address has arrived at this host's own port.
    pub(super) has_called_itself: bool,
    /// An earlier start has seen the original running.
    pub(super) was_refused: bool,
    /// The cluster has other members.
    pub(super) has_peers: bool,
    /// A member that is not itself under suspicion has answered at its usual address.
    pub(super) has_witness: bool,
    /// A member is connected to a process with this identity.
    pub(super) is_connected: bool,
    /// The log lacks entries that this identity has confirmed to a leader.
    pub(super) is_outdated: bool,
    /// One of the initial peers has been refused as a copy.
    pub(super) has_copies_as_peers: bool,
}

/// Whether a host may start. The texts give the reason.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Start,
    /// It may serve clients, but must not touch anything that it would share with an original.
    Hold(String),
    /// It must not start now.
    Refuse(String),
    /// It must not start, even when the original is down later.
    Copy(String),
}

impl Evidence {
    pub(super) fn verdict(&self, previous_address: &str, assume_moved: bool) -> Verdict {
        // As in a rescue, the operator's word never counts against a host that is seen running.
        if self.original == Reachability::Running {
            return Verdict::Copy(format!("the original is running at {previous_address}"));
        }
        if self.is_connected {
            return Verdict::Copy("the other members are connected to the original".into());
        }
        if assume_moved {
            return Verdict::Start;
        }
        if self.was_refused {
            return Verdict::Refuse(
                "an earlier start found that the original had kept running after the copy was made".into(),
            );
        }

        if self.has_new_address {
            self.verdict_at_new_address(previous_address)
        } else if self.needs_own_call() {
            // The address belongs to another machine, where the original may be down only for a moment.
            Verdict::Refuse(format!(
                "its files were copied, and its address {previous_address} does not reach this host"
            ))
        } else if self.has_copied_files && !self.has_witness {
            // This is either a new disk in the same machine, or a copy in a network of its own.
            Verdict::Hold(
                "its files were copied, and no other member has confirmed that it is the original".into(),
            )
        } else {
            Verdict::Start
        }
    }

    /// Returns why files that could be the original's must not become a fork, which cannot be undone.
    pub(super) fn objection_to_fork(&self, assume_copied: bool) -> Option<&'static str> {
        if self.original == Reachability::Running || self.is_connected {
            None
        } else if self.has_witness {
            Some(
                "the other members are running without it. Remove Z4_FORK. If it is a copy, start the original \
                 first, or block the copy from reaching those members",
            )
        } else if assume_copied {
            None
        } else {
            Some(
                "a disk snapshot looks just like the original after a reboot, and no other host can tell which this \
                 is. A fork cannot be undone. If this is the original, remove Z4_FORK. If it is a copy, also set \
                 Z4_ASSUME_COPIED=true",
            )
        }
    }

    /// Returns whether copied files advertise the original's address, and that address has not led to this host.
    pub(super) fn needs_own_call(&self) -> bool {
        self.has_copied_files && self.has_peers && !self.has_new_address && !self.has_called_itself
    }

    fn verdict_at_new_address(&self, previous_address: &str) -> Verdict {
        if self.is_outdated {
            return Verdict::Copy("its log lacks entries that the original has confirmed".into());
        }
        if self.has_copies_as_peers {
            return Verdict::Copy("Z4_INITIAL_PEERS lists copies of other hosts".into());
        }

        let doubt = match &self.original {
            // The original files may still exist, and their host may be down only for a moment.
            _ if self.has_copied_files => {
                format!("its files were copied from the host at {previous_address}")
            }
            Reachability::Unknown(why) if !self.has_witness => {
                format!("the original may still be running at {previous_address} ({why})")
            }
            _ => return Verdict::Start,
        };

        // A host with peers would join the original's cluster as soon as it could reach it.
        if self.has_peers { Verdict::Refuse(doubt) } else { Verdict::Hold(doubt) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdicts without and with `Z4_ASSUME_MOVED` for a member at a new address, plus these `facts`.
    fn verdicts(facts: &str) -> [&'static str; 2] {
        let has = |fact| facts.contains(fact);
        let evidence = Evidence {
            original: match () {
                () if has("running") => Reachability::Running,
                () if has("silent") => Reachability::Unknown(String::new()),
                () => Reachability::Stopped,
            },
            has_new_address: !has("same address"),
            has_copied_files: has("copied files"),
            has_called_itself: has("own port"),
            was_refused: has("refused before"),
            has_peers: !has("alone"),
            has_witness: has("witness"),
            is_connected: has("connected"),
            is_outdated: has("outdated"),
            has_copies_as_peers: has("among copies"),
        };
        [false, true].map(|assume_moved| match evidence.verdict("a:1", assume_moved) {
            Verdict::Start => "start",
            Verdict::Hold(_) => "hold",
            Verdict::Refuse(_) => "refuse",
            Verdict::Copy(_) => "copy",
        })
    }

    #[test]
    fn a_running_original_outweighs_the_operator() {
        for facts in ["running", "running, alone, same address", "silent, witness, connected"] {
            assert_eq!(verdicts(facts), ["copy"; 2], "{facts}");
        }
    }

    #[test]
    fn reboots_moves_and_new_disks_need_no_operator() {
        for facts in [
            "silent, same address",
            "",
            "alone",
            "silent, witness",
            "silent, same address, own port, copied files, witness",
        ] {
            assert_eq!(verdicts(facts), ["start"; 2], "{facts}");
        }
    }

    #[test]
    fn a_copy_is_harmless_while_the_original_is_down_or_out_of_reach() {
        for (facts, expected) in [
            ("refused before, witness", "refuse"),
            ("copied files, witness", "refuse"),
            ("silent", "refuse"),
            ("outdated, witness", "copy"),
            ("among copies, witness", "copy"),
            ("silent, alone", "hold"),
            ("copied files, alone", "hold"),
            ("silent, copied files, same address, own port", "hold"),
            ("silent, copied files, same address, alone", "hold"),
            ("silent, copied files, same address", "refuse"),
            ("silent, copied files, same address, witness", "refuse"),
            ("copied files, same address, witness", "refuse"),
        ] {
            assert_eq!(verdicts(facts), [expected, "start"], "{facts}");
        }
    }
}
