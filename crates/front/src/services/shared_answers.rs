//! Answers about the whole cluster, for which many consoles ask at the same time. The first who asks makes the answer;
//! the others get the same, for a second.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use kvorum_api::GrpcMethod;
use kvorum_api::status::Status;
use parking_lot::Mutex;

const AGE_MAX: Duration = Duration::from_secs(1);

/// Different questions whose answers are shared. Others are answered each time.
const QUESTIONS_MAX: usize = 16;

/// Longer requests have fields that nobody needs.
const QUESTION_BYTES_MAX: usize = 64;

/// Locked while the answer is made.
type Answer = Arc<tokio::sync::Mutex<Option<(Instant, Bytes)>>>;

#[derive(Default)]
pub struct SharedAnswers(Mutex<HashMap<(&'static str, Bytes), Answer>>);

impl SharedAnswers {
    /// The answer that somebody else got to the same question, or a new one. `None` wants a new one.
    pub async fn get(
        &self,
        question: Option<(GrpcMethod, &Bytes)>,
        make: impl Future<Output = Result<Bytes, Status>>,
    ) -> Result<Bytes, Status> {
        let Some(answer) = question.and_then(|(method, request)| self.find(method, request)) else { return make.await };
        let mut answer = answer.lock().await;
        if let Some((made, frame)) = &*answer
            && made.elapsed() < AGE_MAX
        {
            return Ok(frame.clone());
        }
        let frame = make.await?;
        *answer = Some((Instant::now(), frame.clone()));
        Ok(frame)
    }

    fn find(&self, method: GrpcMethod, request: &Bytes) -> Option<Answer> {
        if request.len() > QUESTION_BYTES_MAX {
            return None;
        }
        // The request itself may share a larger buffer.
        let question = (method.path(), Bytes::copy_from_slice(request));
        let mut answers = self.0.lock();
        if answers.len() >= QUESTIONS_MAX && !answers.contains_key(&question) {
            // Those that somebody waits for are locked.
            let is_fresh = |made: &Instant| made.elapsed() < AGE_MAX;
            answers.retain(|_, answer| {
                answer.try_lock().map_or(true, |answer| answer.iter().any(|(made, _)| is_fresh(made)))
            });
        }
        let has_room = answers.len() < QUESTIONS_MAX || answers.contains_key(&question);
        has_room.then(|| Arc::clone(answers.entry(question).or_default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn those_who_ask_the_same_at_once_share_an_answer() {
        let answers = SharedAnswers::default();
        let ask = |question: &'static str, made: &'static str| {
            let make = async {
                tokio::task::yield_now().await;
                Ok(Bytes::from_static(made.as_bytes()))
            };
            answers_of(&answers, question, make)
        };
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        let (first, second, other) =
            runtime.block_on(async { tokio::join!(ask("a", "1"), ask("a", "2"), ask("b", "3")) });
        assert_eq!([first, second, other], ["1", "1", "3"]);
        // A long question is no part of the table, and the table is bounded.
        let long = Bytes::from(vec![0; QUESTION_BYTES_MAX + 1]);
        assert!(answers.find(GrpcMethod::Activity, &long).is_none());
        let kept =
            (0..100_u8).filter(|number| answers.find(GrpcMethod::Diagnose, &Bytes::from(vec![*number])).is_some());
        assert!(kept.count() >= QUESTIONS_MAX && answers.0.lock().len() <= QUESTIONS_MAX);
    }

    async fn answers_of(
        answers: &SharedAnswers,
        question: &'static str,
        make: impl Future<Output = Result<Bytes, Status>>,
    ) -> Bytes {
        answers
            .get(Some((GrpcMethod::Activity, &Bytes::from_static(question.as_bytes()))), make)
            .await
            .expect("an answer")
    }
}
