//! A thread that reads TLS files for an event loop.
//!
//! The files may be on NFS or FUSE. While that hangs, new handshakes wait, as in upstream etcd, but established
//! connections must not. The runtime's workers do not suit, because snapshot transfers can occupy all of them.

use std::sync::OnceLock;

use tokio::sync::{mpsc, oneshot};

/// Further callers wait until the queue has capacity.
const QUEUED_JOBS_MAX: usize = 256;

type Job = Box<dyn FnOnce() + Send>;

/// Runs jobs in order. The thread starts with the first job, and exits when this is dropped.
#[derive(Debug, Default)]
pub struct FileThread(OnceLock<mpsc::Sender<Job>>);

impl FileThread {
    /// Returns the result of `read`.
    pub async fn run<T: Send + 'static>(&self, read: impl FnOnce() -> T + Send + 'static) -> T {
        // A process that has reached its limit of threads can still connect.
        let Some(queue) = self.0.get().or_else(|| self.start()) else { return read() };
        let (sender, result) = oneshot::channel();
        let job = Box::new(move || drop(sender.send(read())));
        queue.send(job).await.expect("the thread outlives its queue");
        result.await.expect("the thread runs every job")
    }

    fn start(&self) -> Option<&mpsc::Sender<Job>> {
        let (queue, mut jobs) = mpsc::channel::<Job>(QUEUED_JOBS_MAX);
        let work = move || std::iter::from_fn(|| jobs.blocking_recv()).for_each(|job| job());
        std::thread::Builder::new().name("tls-files".into()).spawn(work).ok()?;
        Some(self.0.get_or_init(|| queue))
    }
}
