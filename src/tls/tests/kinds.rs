//! Tests of certificates and files that other tools make: chains, names, purposes, encodings.

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose as Purpose, IsCa, KeyPair,
};
use rustls::pki_types::CertificateDer;
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use tempfile::TempDir;
use time::OffsetDateTime;

use super::*;
use crate::files::Contents;

type Made = CertifiedIssuer<'static, KeyPair>;

const NODE: &str = "node-1.tetrarch.internal";

/// Returns the start of a day, counted from today.
fn day(days: i64) -> CertificateEnd {
    thread_local!(static TODAY: u64 = Env::tokio().clock.wall_ms() / 86_400_000);
    CertificateEnd(TODAY.with(|today| today.checked_add_signed(days)).unwrap() * 86_400_000)
}

fn params(common_name: Option<&str>, names: &[&str], days: i64) -> CertificateParams {
    let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
    let mut params = CertificateParams::new(names).unwrap();
    params.distinguished_name = rcgen::DistinguishedName::new();
    if let Some(name) = common_name {
        params.distinguished_name.push(DnType::CommonName, name);
    }
    let seconds = (day(days).0 / 1_000).try_into().unwrap();
    params.not_after = OffsetDateTime::from_unix_timestamp(seconds).unwrap();
    params.extended_key_usages = vec![Purpose::ServerAuth, Purpose::ClientAuth];
    params
}

fn made(params: CertificateParams, issuer: Option<&Made>) -> Made {
    let key = KeyPair::generate().unwrap();
    match issuer {
        Some(issuer) => Made::signed_by(params, key, issuer).unwrap(),
        None => Made::self_signed(params, key).unwrap(),
    }
}

fn authority(name: &str, days: i64, issuer: Option<&Made>) -> Made {
    let mut params = params(Some(name), &[NODE], days);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    made(params, issuer)
}

fn loaded(chain: &[&Made], roots: &[&Made]) -> Result<NodeTls, TlsError> {
    let root = TempDir::new().unwrap();
    let [certificate, key, authority] = ["cert", "key", "ca"].map(|name| root.path().join(name));
    let joined = |all: &[&Made]| all.iter().map(|one| one.pem()).collect::<String>();
    fs::write(&certificate, joined(chain)).unwrap();
    fs::write(&key, chain[0].key().serialize_pem()).unwrap();
    fs::write(&authority, joined(roots)).unwrap();
    load(&NodeFiles { certificate, key, authority }, 1)
}

#[test]
fn a_chain_ends_with_its_earliest_certificate() {
    let clock = Env::tokio().clock;
    let unused = authority("unused", -1, None);
    for [of_root, of_intermediate, of_node] in [[5, 50, 90], [50, 5, 90], [90, 50, 5]] {
        let root = authority("root", of_root, None);
        let intermediate = authority("intermediate", of_intermediate, Some(&root));
        let node = made(params(None, &[NODE], of_node), Some(&intermediate));
        let chain = [&node, &unused, &intermediate];
        let tls = loaded(&chain, &[&unused, &root]).unwrap();
        assert_eq!(tls.end(), day(5));
        assert_eq!(tls.end_of(&chain.map(|one| one.der().clone()), &*clock), day(5));
        assert!(tls.end_of(&[node.der().clone()], &*clock).has_passed(&*clock));
    }
}

#[test]
fn unfit_kinds_of_certificates_are_refused_with_their_cause() {
    let (root, ended) = (authority("root", 9, None), authority("ended", -1, None));
    let node = |name, issuer| made(params(None, &[name], 9), Some(issuer));
    for (node, text) in [
        (&node("*.tetrarch.internal", &root), "a wildcard or another spelling"),
        (&node("NODE-1.tetrarch.internal", &root), "a wildcard or another spelling"),
        (&node(NODE, &ended), "has expired: create a new one with `tetrarch cert ca`"),
        (&root, "it is a CA certificate"),
    ] {
        let error = loaded(&[node], &[&root, &ended]).unwrap_err().to_string();
        assert!(error.contains(text), "{text}: {error}");
    }
}

#[test]
fn a_user_needs_the_purpose_and_exactly_one_name() {
    let owner = |params| CertificateOwner::of(made(params, None).der());
    let ann = Some(CertificateOwner::User("ann".into()));
    assert_eq!(owner(params(Some("ann"), &["bob"], 9)), ann);
    assert_eq!(owner(params(None, &["ann"], 9)), ann);
    assert_eq!(owner(params(None, &["ann", "bob"], 9)), None);
    assert_eq!(owner(params(Some("ann"), &["*.tetrarch.internal"], 9)), None);
    let mut without_purpose = params(Some("ann"), &[], 9);
    without_purpose.extended_key_usages.clear();
    assert_eq!(owner(without_purpose), None);
}

#[test]
fn every_certificate_of_a_joined_file_is_read() {
    let all = [authority("a", 9, None), authority("b", 9, None)];
    let wanted: Vec<CertificateDer<'_>> = all.iter().map(|one| one.der().clone()).collect();
    let encodings: [fn(String) -> Vec<u8>; 7] = [
        String::into_bytes,
        |pem| format!("\u{feff}{pem}").into_bytes(),
        |pem| format!("\u{feff}{pem}").encode_utf16().flat_map(u16::to_le_bytes).collect(),
        |pem| pem.replace('\n', "\r\n").encode_utf16().flat_map(u16::to_be_bytes).collect(),
        |pem| pem.trim_end().into(),
        |pem| pem.lines().flat_map(|line| format!("  {line} \n").into_bytes()).collect(),
        |pem| [b"\n# caf\xe9\n", pem.as_bytes()].concat(),
    ];
    let root = TempDir::new().unwrap();
    let path = root.path().join("ca.pem");
    for first in encodings {
        for second in encodings {
            fs::write(&path, [first(all[0].pem()), second(all[1].pem())].concat()).unwrap();
            assert_eq!(Contents::read(&path).unwrap().certificates(&path).unwrap(), wanted);
        }
    }
}

#[test]
fn no_certificate_is_signed_beyond_its_authority() {
    for days in [3, -1] {
        let (root, ca) = (TempDir::new().unwrap(), authority("root", days, None));
        fs::write(root.path().join("ca.pem"), ca.pem()).unwrap();
        fs::write(root.path().join("ca-key.pem"), ca.key().serialize_pem()).unwrap();
        let directory = CertificateDirectory::new(root.path(), &*Env::tokio().clock);
        match directory.create_node(NodeId(1), &[], 90 * DAY) {
            Ok(NodeFiles { certificate, .. }) => {
                let chain = Contents::read(&certificate).unwrap().certificates(&certificate);
                assert_eq!(chain::end_of(&chain.unwrap()[0]), Some(day(3)));
            }
            Err(error) => assert!(days < 0 && matches!(error, CreateError::Expired(_)), "{error}"),
        }
    }
}

/// Returns why a client that trusts one certificate does not connect to a server with another, and with some key.
async fn refusal(trusted: &Made, shown: &Made, key: &KeyPair, name: &str) -> Option<String> {
    let root = TempDir::new().unwrap();
    let file = root.path().join("trusted.pem");
    fs::write(&file, trusted.pem()).unwrap();
    let client = ClientTls::load(&ClientFiles::default().authority(file)).unwrap();
    let key = provider().key_provider.load_private_key(key.serialize_der().try_into().unwrap());
    let certified = CertifiedKey::new(vec![shown.der().clone()], key.unwrap());
    let server = rustls::ServerConfig::builder_with_provider(provider())
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    let (near, far) = tokio::io::duplex(64 * 1024);
    let name = ServerName::try_from(name.to_owned()).unwrap();
    let (_, connected) = tokio::join!(
        TlsAcceptor::from(Arc::new(server)).accept(far),
        TlsConnector::from(Arc::new(client.config(&[]))).connect(name, near),
    );
    connected.err().map(|error| error.to_string())
}

#[tokio::test]
async fn a_trusted_self_signed_server_needs_its_name_dates_and_key() {
    let valid = authority("store", 5, None);
    assert_eq!(refusal(&valid, &valid, valid.key(), NODE).await, None);

    let expired = authority("store", -1, None);
    let mut of_future = params(Some("store"), &[NODE], 9);
    of_future.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    of_future.not_before = of_future.not_after - DAY;
    let of_future = made(of_future, None);
    let other = authority("store", 5, None);
    for (trusted, shown, key, name, reason) in [
        (&valid, &valid, valid.key(), "other.example", "not valid for name"),
        (&expired, &expired, expired.key(), NODE, "expired"),
        (&of_future, &of_future, of_future.key(), NODE, "not valid yet"),
        (&valid, &other, other.key(), NODE, "CaUsedAsEndEntity"),
        (&valid, &valid, other.key(), NODE, "BadSignature"),
    ] {
        let refused = refusal(trusted, shown, key, name).await;
        assert!(
            refused.as_ref().is_some_and(|text| text.contains(reason)),
            "{reason}: {refused:?}"
        );
    }
}
