use std::sync::Arc;

use kvorum_archive::location::{Access, Location};
use kvorum_testkit::certificates::{Authority, CertificateSpec, write};
use kvorum_testkit::process::is_in_environment;
use kvorum_testkit::{Folder, ports, run};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::ServerConfig;
use tokio_rustls::rustls::crypto::aws_lc_rs;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::pki_types::{CertificateDer, PrivateKeyDer};

use crate::open;

async fn first_line(stream: &mut (impl AsyncRead + Unpin)) -> String {
    let mut head = String::new();
    while !head.ends_with("\r\n\r\n") {
        head.push(stream.read_u8().await.unwrap().into());
    }
    head.lines().next().unwrap().to_owned()
}

/// A store whose objects hold the requests that reached them. It can pretend to be a proxy before itself.
async fn serve(listener: TcpListener, authority: &Authority, name: &'static [&'static str], is_proxy: bool) {
    let issued = authority.issue(CertificateSpec { names: name, ..CertificateSpec::default() });
    let chain = vec![CertificateDer::from_pem_slice(issued.certificate.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let acceptor = TlsAcceptor::from(Arc::new(
        ServerConfig::builder_with_provider(Arc::new(aws_lc_rs::default_provider()))
            .with_safe_default_protocol_versions()
            .unwrap()
            .with_no_client_auth()
            .with_single_cert(chain, key)
            .unwrap(),
    ));
    tokio::spawn(async move {
        while let Ok((mut socket, _)) = listener.accept().await {
            let mut seen = String::new();
            if is_proxy {
                seen = first_line(&mut socket).await + ", ";
                socket.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            }
            let Ok(mut stream) = acceptor.accept(socket).await else { continue };
            seen += &first_line(&mut stream).await;
            let answer = format!("HTTP/1.1 200 OK\r\netag: 1\r\ncontent-length: {}\r\n\r\n{seen}", seen.len());
            stream.write_all(answer.as_bytes()).await.unwrap();
            stream.shutdown().await.ok();
        }
    });
}

#[test]
fn a_private_authority_is_trusted_only_if_it_is_named() {
    run(async {
        let folder = Folder::new();
        let authority = Authority::new("private");
        let ca = write(folder.path(), "ca.pem", authority.pem());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("s3://b?endpoint=https://{}", listener.local_addr().unwrap());
        serve(listener, &authority, &["127.0.0.1"], false).await;

        let error = open(&url, "s").read("a").await.unwrap_err().text;
        assert!(error.contains("unknown authority") && error.contains("?ca-file="), "{error}");
        let url = format!("{url}&ca-file={}", ca.display());
        let objects = open(&url, "s");
        // The server closes each connection without announcing it.
        for _ in 0..2 {
            assert_eq!(objects.read("a").await, Ok(Some("GET /b/a HTTP/1.1".into())));
        }
        let error = open(&url.replace("127.0.0.1", "localhost"), "s").read("a").await.unwrap_err().text;
        assert!(error.contains("valid for 127.0.0.1, not localhost"), "{error}");
    });
}

#[test]
fn the_store_is_reached_through_https_proxy() {
    if !is_in_environment(&[("HTTPS_PROXY", &ports::free_address().to_string())]) {
        return;
    }
    run(async {
        let folder = Folder::new();
        let authority = Authority::new("private");
        let ca = write(folder.path(), "ca.pem", authority.pem());
        let listener = TcpListener::bind(std::env::var("HTTPS_PROXY").unwrap()).await.unwrap();
        serve(listener, &authority, &["store.invalid"], true).await;
        let objects = open(&format!("s3://b?endpoint=https://store.invalid&ca-file={}", ca.display()), "s");
        assert_eq!(objects.read("a").await, Ok(Some("CONNECT store.invalid:443 HTTP/1.1, GET /b/a HTTP/1.1".into())));
    });
}

/// The server's answer is no XML, but only a trusted one can give it.
#[test]
fn the_ca_bundle_is_also_that_of_the_token_service() {
    run(async {
        let folder = Folder::new();
        let authority = Authority::new("private");
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let file = |name, content| write(folder.path(), name, content).display().to_string();
        let variables = [
            ("AWS_CA_BUNDLE", file("ca.pem", authority.pem())),
            ("AWS_WEB_IDENTITY_TOKEN_FILE", file("token", "t")),
            ("AWS_ROLE_ARN", "r".to_owned()),
            ("AWS_ENDPOINT_URL_STS", format!("https://{}", listener.local_addr().unwrap())),
        ];
        let location = Location::parse(&format!("s3://b?endpoint=https://{}", ports::free_address())).unwrap();
        serve(listener, &authority, &["127.0.0.1"], false).await;
        let variables = variables.map(|(name, value)| (name.to_owned(), value)).into();
        let objects = location.open(&Access { instance_credentials: true, variables }).unwrap();
        let error = objects.read("a").await.unwrap_err().text;
        assert!(error.contains("Invalid AssumeRoleWithWebIdentity response"), "{error}");
    });
}
