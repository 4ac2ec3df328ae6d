//! The client side of the server: connection threads and the services they run.

pub mod connection;
pub mod dispatch;
pub mod http;
pub mod resources;
pub mod services;
pub mod thread;
pub mod transport;
pub mod worker;
pub mod worker_thread;
