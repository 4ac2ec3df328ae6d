//! New connections, with and without TLS, and reads over TLS.

use std::net::SocketAddr;

use kvorum_api::GrpcMethod::Range;
use tokio_rustls::TlsConnector;

use super::calls::Calls;
use super::data::STORED;
use super::reads;
use super::session::{Run, Session};
use super::table::same;
use crate::server::Server;
use crate::streams::Channel;

pub fn measure(run: &Run) -> Result<(), String> {
    let (server, secured, connector) = Server::start_with_tls_beside(&run.program, &run.folder)?;
    let session = run.connect("", server.pid(), server.address())?;
    session.store(run.data.keys)?;
    connect(&session, session.address, None);

    let channel = run.wait(Channel::open_over(secured, Some(&connector)))?;
    let session = Session { label: "TLS: ", channel, ..session };
    connect(&session, secured, Some(&connector));
    session.reads(reads::basic(run.data, &Default::default()));
    Ok(())
}

pub fn connect(session: &Session, address: SocketAddr, tls: Option<&TlsConnector>) {
    let get = Calls::one(Range, session.run.data.get(STORED, 0));
    session.repeated(same("new connection and one get"), 1, || {
        session.run.wait(async {
            let channel = Channel::open_over(address, tls).await?;
            get.send(&channel).await?;
            channel.disconnect().await;
            Ok(())
        })
    });
}
