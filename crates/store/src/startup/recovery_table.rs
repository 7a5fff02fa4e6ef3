//! The recovery decision table: the states in which a store can be found, and the action for each.
//!
//! The table has three parts. In each part, exactly one row matches any state. [`STARTS`] decides where the log
//! scan starts and how far the queues are trusted, [`ENDS`] what an invalid position in the log means, and [`INDEXES`]
//! how the index is repaired. `docs/internals/formats/recovery.md` lists the same rows.

/// How the store was stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Cleanly: there is no `abort` file.
    Clean,
    /// By a crash.
    Unclean,
}

/// Whether there are log files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Log {
    Empty,
    Files,
}

/// Whether the checkpoint can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum CheckpointState {
    /// The checkpoint covers the first record of some log file.
    Usable,
    /// The checkpoint is missing, torn, in the future, or older than every log file.
    Unusable,
}

/// Whether `raptormq.queues`, the snapshot of the queue ends, can be used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tails {
    /// The snapshot was written at the last shutdown, or during the run that crashed. No other broker has run since.
    Trusted,
    /// The snapshot is missing, corrupt or outdated, so the queues' own files were read.
    Unknown,
}

/// How the queues relate to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueState {
    /// The log contains the last message of any queue.
    Last,
    /// There are no queues, or they are ahead of the log.
    Nothing,
}

/// Where the log scan starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum From {
    /// There is nothing to scan.
    Nowhere,
    /// The start of the first file.
    First,
    /// The end of the last message that any queue has.
    QueuesEnd,
    /// The end of the log in the queue snapshot, or an earlier record if the snapshot was taken during appends.
    TailsEnd,
    /// The first record after the checkpoint, in the last file whose first record the checkpoint covers.
    Checkpointed,
}

/// What happens to the queues before the scan adds their missing entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum QueueAction {
    /// The queues are unchanged since the shutdown.
    Kept,
    /// The queues are restored from the snapshot, which was durable. Later entries are replayed from the log. Queues
    /// that were loaded from their files instead, such as batch queues, are truncated.
    FromSnapshot,
    /// The queues lose the entries after the start of the scan, and trailing entries whose messages are not in the log.
    Cut,
}

/// A row of [`STARTS`]. `None` represents any value.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Start {
    pub(crate) name: &'static str,
    pub(crate) stop: Option<Stop>,
    pub(crate) log: Option<Log>,
    pub(crate) checkpoint: Option<CheckpointState>,
    pub(crate) tails: Option<Tails>,
    pub(crate) queues: Option<QueueState>,
    pub(crate) from: From,
    pub(crate) entries: QueueAction,
}

/// Where the log scan starts, and how far the queues are trusted.
pub(crate) const STARTS: &[Start] = &[
    Start {
        name: "no log",
        stop: None,
        log: Some(Log::Empty),
        checkpoint: None,
        tails: None,
        queues: None,
        from: From::Nowhere,
        entries: QueueAction::Cut,
    },
    Start {
        name: "clean stop, queues' ends written down",
        stop: Some(Stop::Clean),
        log: Some(Log::Files),
        checkpoint: None,
        tails: Some(Tails::Trusted),
        queues: None,
        from: From::TailsEnd,
        entries: QueueAction::Kept,
    },
    Start {
        name: "clean stop",
        stop: Some(Stop::Clean),
        log: Some(Log::Files),
        checkpoint: None,
        tails: Some(Tails::Unknown),
        queues: Some(QueueState::Last),
        from: From::QueuesEnd,
        entries: QueueAction::Kept,
    },
    Start {
        name: "clean stop, queues missing or ahead of the log",
        stop: Some(Stop::Clean),
        log: Some(Log::Files),
        checkpoint: None,
        tails: Some(Tails::Unknown),
        queues: Some(QueueState::Nothing),
        from: From::First,
        entries: QueueAction::Cut,
    },
    Start {
        name: "crash, queues' ends written down",
        stop: Some(Stop::Unclean),
        log: Some(Log::Files),
        checkpoint: None,
        tails: Some(Tails::Trusted),
        queues: None,
        from: From::TailsEnd,
        entries: QueueAction::FromSnapshot,
    },
    Start {
        name: "crash",
        stop: Some(Stop::Unclean),
        log: Some(Log::Files),
        checkpoint: Some(CheckpointState::Usable),
        tails: Some(Tails::Unknown),
        queues: None,
        from: From::Checkpointed,
        entries: QueueAction::Cut,
    },
    Start {
        name: "crash, checkpoint missing, torn or too old",
        stop: Some(Stop::Unclean),
        log: Some(Log::Files),
        checkpoint: Some(CheckpointState::Unusable),
        tails: Some(Tails::Unknown),
        queues: None,
        from: From::First,
        entries: QueueAction::Cut,
    },
];

/// The content at the position where the scan found no valid record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Content {
    /// Zeros, or the end of the last file: nothing was ever written there.
    Unwritten,
    /// A torn record, a wrong CRC, or garbage.
    Damaged,
}

/// The state of the log file after that position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NextFile {
    /// The file does not exist, or does not start with a valid record.
    Nothing,
    /// The file starts with a record that may have reached the disk before the missing record.
    Newer,
    /// The file starts with a record that the checkpoint covers. The log was durable up to that record, so the
    /// position was corrupted later.
    Checkpointed,
}

/// The action at such a position.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EndAction {
    /// The log ends here.
    End,
    /// The log ends here: the rest of the file is erased.
    Wipe,
    /// The log ends here: the rest of the file is erased, and the later files are removed.
    WipeAndRemove,
    /// The rest of the file is skipped, and the scan continues with the next file.
    Skip,
}

/// A row of [`ENDS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct End {
    pub(crate) name: &'static str,
    pub(crate) stop: Option<Stop>,
    pub(crate) content: Option<Content>,
    pub(crate) next_file: Option<NextFile>,
    pub(crate) then: EndAction,
}

/// What a position without a valid record means.
pub(crate) const ENDS: &[End] = &[
    End {
        name: "the end",
        stop: Some(Stop::Clean),
        content: Some(Content::Unwritten),
        next_file: Some(NextFile::Nothing),
        then: EndAction::End,
    },
    End {
        name: "the end after a crash",
        stop: Some(Stop::Unclean),
        content: Some(Content::Unwritten),
        next_file: Some(NextFile::Nothing),
        then: EndAction::Wipe,
    },
    End {
        name: "torn or damaged last record, garbage behind the end",
        stop: None,
        content: Some(Content::Damaged),
        next_file: Some(NextFile::Nothing),
        then: EndAction::Wipe,
    },
    End {
        name: "a later file reached the disk before this place",
        stop: None,
        content: None,
        next_file: Some(NextFile::Newer),
        then: EndAction::WipeAndRemove,
    },
    End {
        name: "damage in the middle of the log",
        stop: None,
        content: None,
        next_file: Some(NextFile::Checkpointed),
        then: EndAction::Skip,
    },
];

/// Which index files there are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Indexed {
    /// `messageIndexEnable=false`.
    Disabled,
    /// There are no index files.
    Nothing,
    /// There are index files.
    Files,
}

/// How the index is repaired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Keys {
    /// The index is not examined.
    Ignored,
    /// The missing keys of the scanned records are added.
    FromTheStart,
    /// The index entries are checked, and the scan begins no later than at the record of the last valid entry.
    FromItsEnd,
}

/// A row of [`INDEXES`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct IndexRow {
    pub(crate) name: &'static str,
    pub(crate) stop: Option<Stop>,
    pub(crate) index: Option<Indexed>,
    pub(crate) then: Keys,
}

/// How the index is repaired.
pub(crate) const INDEXES: &[IndexRow] = &[
    IndexRow { name: "no index wanted", stop: None, index: Some(Indexed::Disabled), then: Keys::Ignored },
    IndexRow { name: "no index files", stop: None, index: Some(Indexed::Nothing), then: Keys::FromTheStart },
    IndexRow { name: "clean stop", stop: Some(Stop::Clean), index: Some(Indexed::Files), then: Keys::FromTheStart },
    IndexRow {
        name: "crash: the last file may be torn",
        stop: Some(Stop::Unclean),
        index: Some(Indexed::Files),
        then: Keys::FromItsEnd,
    },
];

/// Whether a row's value matches the observed one. `None` matches anything.
fn fits<T: PartialEq>(pattern: Option<T>, found: T) -> bool {
    pattern.is_none_or(|pattern| pattern == found)
}

/// The state of the store, which selects a row of [`STARTS`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Observed {
    pub(crate) stop: Stop,
    pub(crate) log: Log,
    pub(crate) checkpoint: CheckpointState,
    pub(crate) tails: Tails,
    pub(crate) queues: QueueState,
}

impl Start {
    fn is_for(&self, observed: &Observed) -> bool {
        fits(self.stop, observed.stop)
            && fits(self.log, observed.log)
            && fits(self.checkpoint, observed.checkpoint)
            && fits(self.tails, observed.tails)
            && fits(self.queues, observed.queues)
    }
}

/// The matching row of [`STARTS`].
pub(crate) fn start(observed: &Observed) -> &'static Start {
    STARTS.iter().find(|row| row.is_for(observed)).expect("a test tries every combination")
}

/// The matching row of [`ENDS`].
pub(crate) fn end(stop: Stop, content: Content, next_file: NextFile) -> &'static End {
    let row =
        ENDS.iter().find(|row| fits(row.stop, stop) && fits(row.content, content) && fits(row.next_file, next_file));
    row.expect("a test tries every combination")
}

/// The matching row of [`INDEXES`].
pub(crate) fn index(stop: Stop, index: Indexed) -> &'static IndexRow {
    let row = INDEXES.iter().find(|row| fits(row.stop, stop) && fits(row.index, index));
    row.expect("a test tries every combination")
}

#[cfg(test)]
mod tests {
    use super::*;

    const STOPS: [Stop; 2] = [Stop::Clean, Stop::Unclean];

    #[test]
    fn whatever_is_found_exactly_one_row_of_each_part_fits() {
        for stop in STOPS {
            for log in [Log::Empty, Log::Files] {
                for checkpoint in [CheckpointState::Usable, CheckpointState::Unusable] {
                    for tails in [Tails::Trusted, Tails::Unknown] {
                        for queues in [QueueState::Last, QueueState::Nothing] {
                            let observed = Observed { stop, log, checkpoint, tails, queues };
                            let rows: Vec<_> =
                                STARTS.iter().filter(|row| row.is_for(&observed)).map(|row| row.name).collect();
                            assert_eq!(rows.len(), 1, "{observed:?}: {rows:?}");
                            assert_eq!(start(&observed).name, rows[0]);
                        }
                    }
                }
            }
            for content in [Content::Unwritten, Content::Damaged] {
                for next_file in [NextFile::Nothing, NextFile::Newer, NextFile::Checkpointed] {
                    let is_fit = |row: &&End| {
                        fits(row.stop, stop) && fits(row.content, content) && fits(row.next_file, next_file)
                    };
                    let rows: Vec<_> = ENDS.iter().filter(is_fit).map(|row| row.name).collect();
                    assert_eq!(rows.len(), 1, "{stop:?} {content:?} {next_file:?}: {rows:?}");
                    assert_eq!(end(stop, content, next_file).name, rows[0]);
                }
            }
            for found in [Indexed::Disabled, Indexed::Nothing, Indexed::Files] {
                let is_fit = |row: &&IndexRow| fits(row.stop, stop) && fits(row.index, found);
                let rows: Vec<_> = INDEXES.iter().filter(is_fit).map(|row| row.name).collect();
                assert_eq!(rows.len(), 1, "{stop:?} {found:?}: {rows:?}");
                assert_eq!(index(stop, found).name, rows[0]);
            }
        }
    }

    #[test]
    fn what_a_crash_may_have_torn_is_never_taken_as_it_is() {
        for row in STARTS.iter().filter(|row| row.stop != Some(Stop::Clean)) {
            assert_ne!(row.entries, QueueAction::Kept, "{}", row.name);
        }
        for row in ENDS.iter().filter(|row| row.content != Some(Content::Unwritten)) {
            assert_ne!(row.then, EndAction::End, "{}", row.name);
        }
    }

    #[test]
    fn the_format_pages_table_names_every_row() {
        let page = include_str!("../../../../docs/internals/formats/recovery.md");
        let starts = STARTS.iter().map(|row| row.name);
        for name in starts.chain(ENDS.iter().map(|row| row.name)).chain(INDEXES.iter().map(|row| row.name)) {
            assert!(page.contains(&format!("| {name} |")), "docs/internals/formats/recovery.md has no row {name:?}");
        }
    }
}
