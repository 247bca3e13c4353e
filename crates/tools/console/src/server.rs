//! Listens on loopback, and runs the connections and the background tasks.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::task::{LocalSet, spawn_local};

use crate::access::Access;
use crate::app::App;
use crate::cluster::{checkup, feed};
use crate::{Options, routes};

/// Further connections wait in the listen queue.
const CONNECTIONS_MAX: usize = 128;
/// A connection that sends no request for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Why the console cannot start.
#[derive(Debug)]
pub enum StartError {
    /// Other machines could reach this address.
    NotLoopback(SocketAddr),
    /// The address cannot be bound.
    Listen(SocketAddr, io::Error),
    /// The system provides no random numbers for the token.
    Random(getrandom::Error),
    /// The client's settings are invalid.
    Client(client::Error),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::NotLoopback(address) => write!(
                f,
                "{address} is not a loopback address; to use the console from another machine, forward its port with ssh -L"
            ),
            StartError::Listen(address, error) => {
                write!(f, "cannot listen on {address}: {}", gotext::os_words(error))
            }
            StartError::Random(error) => write!(f, "cannot generate a token: {error}"),
            StartError::Client(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StartError {}

/// A console that has its port, and does not serve yet.
pub struct Server {
    listener: TcpListener,
    address: SocketAddr,
    access: Rc<Access>,
    app: Rc<App>,
}

impl Server {
    /// Opens the port. This sends nothing to the cluster, so it also succeeds without quorum.
    ///
    /// # Errors
    /// The address or the client's settings cannot be used.
    pub async fn bind(options: Options) -> Result<Server, StartError> {
        let wanted = options.listen;
        if !wanted.ip().is_loopback() {
            return Err(StartError::NotLoopback(wanted));
        }
        let failed = |error| StartError::Listen(wanted, error);
        let listener = TcpListener::bind(wanted).await.map_err(failed)?;
        Ok(Server {
            address: listener.local_addr().map_err(failed)?,
            listener,
            access: Rc::new(Access::generate().map_err(StartError::Random)?),
            app: Rc::new(App::new(options).await.map_err(StartError::Client)?),
        })
    }

    /// The URL that grants access. It contains the token.
    pub fn url(&self) -> String {
        format!("http://{}/?token={}", self.address, self.access.token())
    }

    /// Serves until the listening socket fails, and returns its error.
    pub async fn run(self) -> io::Error {
        let tasks = LocalSet::new();
        let app = self.app.clone();
        tasks.spawn_local(async move {
            tokio::join!(
                app.connection.log_in(&app.monitor, app.options.warn),
                feed::run(&app),
                checkup::run(&app)
            );
        });
        tasks.run_until(self.accept()).await
    }

    async fn accept(&self) -> io::Error {
        let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
        loop {
            let place = places.clone().acquire_owned().await.expect("the semaphore is never closed");
            match self.listener.accept().await {
                Ok((socket, _)) => {
                    let connection = serve(socket, self.access.clone(), self.app.clone());
                    spawn_local(async move {
                        // Browsers drop connections whenever the user navigates, and idle ones time out.
                        let _closed_by_either_side = connection.await;
                        drop(place);
                    });
                }
                Err(error) if error.kind() == io::ErrorKind::ConnectionAborted => {}
                Err(error) => return error,
            }
        }
    }
}

async fn serve(socket: TcpStream, access: Rc<Access>, app: Rc<App>) -> io::Result<()> {
    socket.set_nodelay(true)?;
    let service =
        service_fn(|request| async { Ok::<_, Infallible>(routes::respond(&access, &app, request).await) });
    let mut builder = http1::Builder::new();
    builder.timer(TokioTimer::new()).header_read_timeout(IDLE_TIMEOUT);
    builder.serve_connection(TokioIo::new(socket), service).await.map_err(io::Error::other)
}
