//! Plain HTTP requests, as opposed to gRPC calls. [`http1`] and [`http2`] read the requests and send the responses. The
//! [`router`] gives each to the console, to one of the [`pages`], whose data come from [`member_health`] and
//! [`variables`], or to the JSON [`gateway`], which calls the same services as gRPC does, also over a [`websocket`].

pub mod context;
pub mod http1;
pub mod http2;

mod body;
mod chunks;
mod gateway;
mod member_health;
mod pages;
mod router;
mod shared_stream;
mod variables;
mod websocket;
