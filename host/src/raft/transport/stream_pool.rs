//! Questions that are put to peers all the time, over streams that stay open.
//!
//! A call of its own costs both sides its headers, its trailers and a task, which is most of what a short question costs.
//! That counts where a quorum is asked thousands of times a second.
//!
//! Invariant: an answer belongs to the question before it. So a stream carries one question at a time, and one whose
//! answer was not waited for is closed: what came late would pass for the answer to the next.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::{Mutex, MutexGuard, PoisonError};

use futures_util::stream::BoxStream;
use futures_util::{FutureExt, Stream, StreamExt};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// The streams for one kind of question, as many to each peer as there were questions at once.
pub struct Dialogues<Question, Answer> {
    resting: Mutex<BTreeMap<u64, Vec<Dialogue<Question, Answer>>>>,
}

struct Dialogue<Question, Answer> {
    questions: mpsc::Sender<Question>,
    answers: BoxStream<'static, Result<Answer, Status>>,
}

impl<Question, Answer> Default for Dialogues<Question, Answer> {
    fn default() -> Self {
        Self { resting: Mutex::default() }
    }
}

impl<Question: Send + 'static, Answer> Dialogues<Question, Answer> {
    /// Asks on a stream that rests, or on one that `open` makes.
    ///
    /// # Errors
    /// What `open` or the peer says. Whether the peer has seen the question is then not known, unless `open` knows.
    pub async fn ask<Opening, Answers>(
        &self,
        peer_id: u64,
        question: Question,
        open: impl FnOnce(ReceiverStream<Question>) -> Opening,
    ) -> Result<Answer, Status>
    where
        Opening: Future<Output = Result<Answers, Status>>,
        Answers: Stream<Item = Result<Answer, Status>> + Send + 'static,
    {
        let mut dialogue = match self.ask_resting(peer_id, question).await {
            Ok(dialogue) => dialogue,
            Err(question) => {
                let (questions, asked) = mpsc::channel(1);
                // The channel has room for the first.
                drop(questions.try_send(question));
                Dialogue { questions, answers: open(ReceiverStream::new(asked)).await?.boxed() }
            }
        };
        let answer = dialogue.answers.next().await;
        let answer = answer.ok_or_else(|| Status::unavailable("the peer ended the stream"))??;
        self.resting().entry(peer_id).or_default().push(dialogue);
        Ok(answer)
    }

    /// Gives the question back if there is no stream for it.
    async fn ask_resting(
        &self,
        peer_id: u64,
        mut question: Question,
    ) -> Result<Dialogue<Question, Answer>, Question> {
        loop {
            let resting = self.resting().get_mut(&peer_id).and_then(Vec::pop);
            let Some(mut dialogue) = resting else { return Err(question) };
            // Nothing was asked: whatever there is to read is the stream's end.
            if dialogue.answers.next().now_or_never().is_some() {
                continue;
            }
            match dialogue.questions.send(question).await {
                Ok(()) => return Ok(dialogue),
                Err(mpsc::error::SendError(unsent)) => question = unsent,
            }
        }
    }

    /// Closes the streams to all others.
    pub fn retain(&self, is_member: impl Fn(u64) -> bool) {
        self.resting().retain(|peer_id, _| is_member(*peer_id));
    }

    fn resting(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Dialogue<Question, Answer>>>> {
        self.resting.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use tokio::sync::Semaphore;

    use super::*;

    #[tokio::test]
    async fn a_late_answer_is_not_the_next_ones() {
        let dialogues = Dialogues::<u32, u32>::default();
        let (opened, may_answer) = (AtomicUsize::new(0), Arc::new(Semaphore::new(2)));
        // Says again what it is asked, as often as it may.
        let open = |questions: ReceiverStream<u32>| {
            opened.fetch_add(1, Ordering::Relaxed);
            let may_answer = may_answer.clone();
            std::future::ready(Ok(questions.then(move |question| {
                let may_answer = may_answer.clone();
                async move {
                    may_answer.acquire().await.expect("it is not closed").forget();
                    Ok(question)
                }
            })))
        };
        assert_eq!(dialogues.ask(1, 7, open).await.ok(), Some(7));
        assert_eq!(dialogues.ask(1, 8, open).await.ok(), Some(8));
        assert_eq!(opened.load(Ordering::Relaxed), 1, "one stream serves both");
        assert!(dialogues.ask(1, 9, open).now_or_never().is_none(), "nobody answers");
        may_answer.add_permits(2);
        assert_eq!(dialogues.ask(1, 10, open).await.ok(), Some(10));
        assert_eq!(opened.load(Ordering::Relaxed), 2, "who gave up has closed the stream");
    }

    #[tokio::test]
    async fn a_stream_that_has_ended_is_asked_nothing() {
        let dialogues = Dialogues::<u32, u32>::default();
        let once =
            |questions: ReceiverStream<u32>| std::future::ready(Ok(questions.map(Ok).take(1)));
        for question in 0..3 {
            assert_eq!(dialogues.ask(1, question, once).await.ok(), Some(question));
        }
    }
}
