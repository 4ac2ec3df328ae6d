//! A tonic client balances its calls over servers that come and go. It needs a member at `ETCDCTL_ENDPOINTS`:
//! `cargo run -p kvorum-client-tests --bin example-balance`.

use std::collections::BTreeSet;

use kvorum_api::healthpb::health_client::HealthClient;
use kvorum_api::healthpb::health_server::{Health, HealthServer};
use kvorum_api::healthpb::{HealthCheckRequest, HealthCheckResponse, HealthListRequest, HealthListResponse};
use kvorum_client::naming::{self, Change, Changes, Endpoint, Registration};
use kvorum_client::{Client, Config};
use tokio::sync::{mpsc, oneshot, watch};
use tonic::metadata::MetadataValue;
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, channel};
use tonic::{Request, Response, Status};

type Outcome<T = ()> = Result<T, Box<dyn std::error::Error + Send + Sync>>;

const SERVICE: &str = "kvorum-balance";

#[tokio::main(flavor = "current_thread")]
async fn main() -> Outcome {
    let client = Client::connect_with(Config::from_env()?).await?;
    let (channel, balancer) = Channel::balance_channel(16);
    let (count, mut servers) = watch::channel(0);
    let following = follow(naming::watch(&client, SERVICE).await?, balancer, count);
    let calling = async {
        let first = Server::start(&client, "first").await?;
        call_until_answered_by(1, &channel).await?;
        let second = Server::start(&client, "second").await?;
        let third = Server::start(&client, "third").await?;
        call_until_answered_by(3, &channel).await?;

        // A server deregisters first, and stops once its clients have noticed.
        first.registration.deregister().await?;
        servers.wait_for(|servers| *servers == 2).await?;
        drop(first.stop);
        call_until_answered_by(2, &channel).await?;
        second.registration.deregister().await?;
        Ok(third.registration.deregister().await?)
    };
    tokio::select! {
        outcome = following => outcome,
        outcome = calling => outcome,
    }
}

/// Passes the changes of the service on to tonic's balancer, and publishes the number of servers.
async fn follow(
    mut changes: Changes,
    balancer: mpsc::Sender<channel::Change<bytes::Bytes, channel::Endpoint>>,
    count: watch::Sender<usize>,
) -> Outcome {
    let mut keys = BTreeSet::new();
    while let Some(changes) = changes.next().await {
        for change in changes? {
            let (key, server) = match change {
                Change::Insert { key, endpoint } => {
                    (key, Channel::from_shared(format!("http://{}", endpoint.address)).ok())
                }
                Change::Remove { key, .. } => (key, None),
            };
            if let Some(server) = server {
                keys.insert(key.clone());
                balancer.send(channel::Change::Insert(key, server)).await?;
            } else {
                keys.remove(&key);
                balancer.send(channel::Change::Remove(key)).await?;
            }
        }
        count.send_replace(keys.len());
    }
    Ok(())
}

async fn call_until_answered_by(servers: usize, channel: &Channel) -> Outcome {
    let mut names = BTreeSet::new();
    while names.len() < servers {
        let response = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await?;
        names.insert(response.metadata().get("server").ok_or("an answer without a name")?.to_str()?.to_owned());
    }
    println!("answered by {names:?}");
    Ok(())
}

/// A registered gRPC server. It would be a program of its own.
struct Server {
    registration: Registration,
    /// Stops the server when dropped.
    stop: oneshot::Sender<()>,
}

impl Server {
    async fn start(client: &Client, name: &'static str) -> Outcome<Self> {
        let incoming = TcpIncoming::bind("127.0.0.1:0".parse()?)?.with_nodelay(Some(true));
        let endpoint = Endpoint::new(incoming.local_addr()?.to_string());
        let (stop, stopped) = oneshot::channel();
        let service = HealthServer::new(Named(name));
        let stopped = async { drop(stopped.await) };
        tokio::spawn(tonic::transport::Server::builder().serve_with_incoming_shutdown(service, incoming, stopped));
        Ok(Self { registration: naming::register(client, SERVICE, endpoint, 60).await?, stop })
    }
}

/// Stands in for your service: a health check that says who answered.
struct Named(&'static str);

#[tonic::async_trait]
impl Health for Named {
    type WatchStream = tonic::codegen::BoxStream<HealthCheckResponse>;

    async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let mut response = Response::new(HealthCheckResponse::default());
        response.metadata_mut().insert("server", MetadataValue::from_static(self.0));
        Ok(response)
    }

    async fn list(&self, _: Request<HealthListRequest>) -> Result<Response<HealthListResponse>, Status> {
        Err(Status::unimplemented("this example only checks"))
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("this example only checks"))
    }
}
