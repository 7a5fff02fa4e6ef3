//! What an operator is told of a master that waits because of its bucket, and how they end that.

use std::sync::atomic::Ordering;

use super::{Standing, Tier};
use crate::error::Loss;

/// A wait that an operator can end.
#[derive(Clone, Debug)]
pub struct Wait {
    /// Why the master rejects sends, or else why it does not upload.
    pub reason: String,
    /// What is given up to end it.
    pub loss: String,
}

impl Tier {
    /// At a master: the wait that [`Tier::end_wait`] would end, if there is one. Sends no request.
    pub fn wait(&self) -> Option<Wait> {
        let (reason, loss) = self.obstacle()?;
        Some(Wait { reason, loss: self.describe(loss) })
    }

    /// Accepts the loss of the present [`Tier::wait`], for one takeover in this term, if it is still the one that was shown.
    pub fn end_wait(&self, shown: &str) {
        if let Some((_, loss)) = self.obstacle()
            && self.describe(loss) == shown
        {
            self.shared.gate.accept(loss);
            self.shared.wake();
        }
    }

    /// Whether this master's store was restored from the bucket of one that has turned out to be running.
    pub fn has_running_original(&self) -> bool {
        self.shared.has_running_original.load(Ordering::Acquire)
    }

    /// Before [`Tier::start`] on a restored store: reports that its original has been found running by other means.
    pub fn note_running_original(&self) {
        self.shared.has_running_original.store(true, Ordering::Release);
    }

    fn obstacle(&self) -> Option<(String, Loss)> {
        let error = self.shared.report.lock().error.clone()?;
        let loss = error.loss()?;
        match self.shared.gate.standing()? {
            Standing::Behind(reason) | Standing::Diverged(reason) => Some((reason, loss)),
            Standing::Agreed if loss != Loss::Comparison => Some((error.to_string(), loss)),
            _ => None,
        }
    }

    fn describe(&self, loss: Loss) -> String {
        let catalog = self.shared.catalog.read();
        let (_, writer) = catalog.writer().unwrap_or_default();
        match loss {
            Loss::Writer => {
                format!("the messages that the master {writer} has not uploaded. If it still runs, it loses the bucket")
            }
            Loss::Segments { from } => {
                let later = catalog.segments().iter().filter(|segment| segment.log.end > from);
                format!(
                    "the messages in the last {} of the bucket's {} segments ({} bytes), unless this store has them. \
                     Those objects are set aside: they stay, but no broker reads them. This master's topics, groups, \
                     offsets and compacted topics replace those in the bucket, and any other master loses the bucket",
                    later.clone().count(),
                    catalog.segments().len(),
                    later.map(|segment| segment.bytes).sum::<u64>(),
                )
            }
            Loss::RestartedQueues => {
                "the archived messages of all queues that have restarted at offset 0, which are deleted".to_owned()
            }
            Loss::MastersBucket => {
                "the messages that are only in the last master's bucket. Their queues may use offsets again".to_owned()
            }
            Loss::Comparison => "the comparison with the bucket. If that has messages which this store lacks, their \
                                 offsets are used again, and this master waits again once it can read them"
                .to_owned(),
        }
    }
}
