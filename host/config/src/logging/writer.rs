//! The threads that write the log. Each output has its own, so that a stalled one stops no other.

use std::io::Write;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::Instant;

use super::LogError;
use super::rotation::RotatingFile;
use crate::{LogConfig, LogOutput, LogRotation, limits};

enum Message {
    Line(Arc<str>),
    /// Acknowledged once all earlier lines are written.
    Flush(SyncSender<()>),
}

/// Queues lines without blocking.
pub(super) struct Writer {
    /// For each output: its queue, and the lines that did not fit.
    outputs: Vec<(SyncSender<Message>, Arc<AtomicU64>)>,
}

/// Flushes queued lines before the process exits.
#[derive(Debug, Clone)]
pub struct Flusher {
    queues: Vec<SyncSender<Message>>,
}

impl Writer {
    pub(super) fn start(config: &LogConfig) -> Result<(Writer, Flusher), LogError> {
        let outputs = config.outputs.iter();
        let outputs = outputs.map(|output| open(output, config.rotation.as_ref()));
        Self::writing_to(outputs.collect::<Result<_, _>>()?)
    }

    fn writing_to(sinks: Vec<Box<dyn Write + Send>>) -> Result<(Writer, Flusher), LogError> {
        let mut outputs = Vec::new();
        for sink in sinks {
            let (queue, lines) = sync_channel(limits::QUEUED_LOG_LINES);
            let dropped = Arc::new(AtomicU64::new(0));
            outputs.push((queue, dropped.clone()));
            std::thread::Builder::new()
                .name("log-lines".to_owned())
                .spawn(move || write_all(&lines, sink, &dropped))
                .map_err(LogError::Thread)?;
        }
        let queues = outputs.iter().map(|(queue, _)| queue.clone()).collect();
        Ok((Writer { outputs }, Flusher { queues }))
    }

    pub(super) fn write(&self, line: String) {
        let line = Arc::<str>::from(line);
        for (queue, dropped) in &self.outputs {
            if queue.try_send(Message::Line(line.clone())).is_err() {
                dropped.fetch_add(1, Ordering::Relaxed);
            }
        }
    }
}

impl Flusher {
    /// Waits, for a bounded time, until the lines logged so far are written.
    pub fn flush(&self) {
        let deadline = Instant::now() + limits::LOG_FLUSH_TIMEOUT;
        for queue in &self.queues {
            let (done, is_done) = sync_channel(1);
            while queue.try_send(Message::Flush(done.clone())).is_err() {
                if Instant::now() > deadline {
                    return;
                }
                std::thread::yield_now();
            }
            let _ = is_done.recv_timeout(deadline.saturating_duration_since(Instant::now()));
        }
    }
}

fn open(
    output: &LogOutput,
    rotation: Option<&LogRotation>,
) -> Result<Box<dyn Write + Send>, LogError> {
    let failed = |path: &Path| {
        let path = path.to_owned();
        move |source| LogError::Open { path, source }
    };
    Ok(match (output, rotation) {
        (LogOutput::Stderr, _) => Box::new(std::io::stderr()),
        (LogOutput::Stdout, _) => Box::new(std::io::stdout()),
        (LogOutput::File(path), Some(rotation)) => {
            Box::new(RotatingFile::open(path, rotation).map_err(failed(path))?)
        }
        (LogOutput::File(path), None) => {
            Box::new(super::rotation::append_to(path).map_err(failed(path))?)
        }
    })
}

/// Writes lines until all senders are dropped. Write errors cannot be reported, so they are
/// ignored.
fn write_all(messages: &Receiver<Message>, mut output: Box<dyn Write + Send>, dropped: &AtomicU64) {
    for message in messages {
        match message {
            Message::Line(line) => {
                let _ = output.write_all(line.as_bytes()).and_then(|()| output.flush());
                let lost = dropped.swap(0, Ordering::Relaxed);
                if lost > 0 {
                    tracing::warn!(lines = lost, "log lines were dropped: the output is too slow");
                }
            }
            Message::Flush(done) => {
                let _ = done.try_send(());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{LogFormat, LogLevel};

    #[test]
    fn stalled_output_does_not_stop_another() {
        let ((_unread, stalled), (mut read, working)) =
            (std::io::pipe().unwrap(), std::io::pipe().unwrap());
        let (writer, _) = Writer::writing_to(vec![Box::new(stalled), Box::new(working)]).unwrap();
        // More than a pipe holds.
        let line = "x".repeat(2 << 20);
        writer.write(line.clone());
        let mut received = vec![0; line.len()];
        std::io::Read::read_exact(&mut read, &mut received).unwrap();
        assert!(received == line.as_bytes());
    }

    #[test]
    fn lines_are_appended_to_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("log");
        std::fs::write(&path, "before\n").unwrap();
        let config = LogConfig {
            level: LogLevel::Info,
            format: LogFormat::Json,
            outputs: vec![LogOutput::File(path.clone())],
            rotation: None,
        };
        let (writer, flusher) = Writer::start(&config).unwrap();
        writer.write("first\n".to_owned());
        writer.write("second\n".to_owned());
        flusher.flush();
        assert_eq!(std::fs::read_to_string(&path).unwrap(), "before\nfirst\nsecond\n");

        let missing = LogOutput::File(directory.path().join("none/log"));
        let error = Writer::start(&LogConfig { outputs: vec![missing], ..config }).err().unwrap();
        assert!(error.to_string().starts_with("cannot open the log \""), "{error}");
    }
}
