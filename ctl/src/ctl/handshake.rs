//! TLS handshakes that do not start AWS-LC's random generator. That first measures the processor's jitter, which costs
//! more than all the rest of a command, and only a variable of the build turns it off.
//!
//! What needs random numbers therefore comes from ring, which asks the kernel. The same ciphers and groups are offered
//! as with AWS-LC alone. It still checks certificates, and signs with the keys that ring does not take, such as P-521.

use kvorum_net::keys::MlKemKey;
use tokio_rustls::rustls::crypto::{
    ActiveKeyExchange, CryptoProvider, SharedSecret, SupportedKxGroup, aws_lc_rs, ring,
};
use tokio_rustls::rustls::{Error, NamedGroup, PeerMisbehaved, ProtocolVersion};

#[expect(deprecated, reason = "ring has no post-quantum group, which `provider` adds")]
fn ring_provider() -> CryptoProvider {
    ring::default_provider()
}

pub fn provider() -> CryptoProvider {
    let mut provider = aws_lc_rs::default_provider();
    let mut ring = ring_provider();
    ring.kx_groups.push(&X25519MlKem768);
    for group in &mut provider.kx_groups {
        *group = ring.kx_groups.iter().copied().find(|other| other.name() == group.name()).unwrap_or(*group);
    }
    CryptoProvider { secure_random: ring.secure_random, key_provider: ring.key_provider, ..provider }
}

/// A client's side of the post-quantum key exchange, which ring lacks and etcd asks for. Key shares and secrets are
/// those of ML-KEM, followed by those of X25519.
#[derive(Debug)]
struct X25519MlKem768;

struct HybridExchange {
    ml_kem: MlKemKey,
    x25519: Box<dyn ActiveKeyExchange>,
    key_share: Vec<u8>,
}

impl SupportedKxGroup for X25519MlKem768 {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        let failed = || Error::General("cannot make an ML-KEM key".to_owned());
        let mut seed = [0; 64];
        ring_provider().secure_random.fill(&mut seed)?;
        let ml_kem = MlKemKey::from_seed(&seed).ok_or_else(failed)?;
        let x25519 = ring::kx_group::X25519.start()?;
        let key_share = [&ml_kem.public_key().ok_or_else(failed)?, x25519.pub_key()].concat();
        Ok(Box::new(HybridExchange { ml_kem, x25519, key_share }))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }

    fn usable_for_version(&self, version: ProtocolVersion) -> bool {
        version == ProtocolVersion::TLSv1_3
    }
}

impl ActiveKeyExchange for HybridExchange {
    fn complete(self: Box<Self>, server_share: &[u8]) -> Result<SharedSecret, Error> {
        let (ciphertext, public_key) = server_share.split_first_chunk().ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let first = self.ml_kem.decapsulate(ciphertext).ok_or(PeerMisbehaved::InvalidKeyShare)?;
        let second = self.x25519.complete(public_key)?;
        Ok([&first, second.secret_bytes()].concat().into())
    }

    fn pub_key(&self) -> &[u8] {
        &self.key_share
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519MLKEM768
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_group_of_aws_lc_is_replaced_and_agrees_with_it() {
        let own = provider().kx_groups;
        let usual = aws_lc_rs::default_provider().kx_groups;
        assert_eq!(own.len(), usual.len());
        assert!(own.iter().any(|group| group.name() == NamedGroup::X25519MLKEM768));
        for (own, usual) in own.into_iter().zip(usual) {
            assert!(own.name() == usual.name() && !std::ptr::eq(own, usual), "{own:?}");
            let start = || own.start().expect("a key");
            let client = start();
            assert_ne!(client.pub_key()[..32], start().pub_key()[..32], "{own:?}");
            let server = usual.start_and_complete(client.pub_key()).expect("a valid key share");
            let secret = client.complete(&server.pub_key).expect("a valid key share");
            assert_eq!(secret.secret_bytes(), server.secret.secret_bytes(), "{own:?}");
            for length in [0, server.pub_key.len() - 1] {
                assert!(start().complete(&server.pub_key[..length]).is_err(), "{own:?} with {length} bytes");
            }
        }
    }
}
