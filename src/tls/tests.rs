//! Tests of certificates: made, loaded, exchanged, refused.

mod issued;
mod kinds;

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

use rustls::pki_types::ServerName;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use super::*;
use tetrarch_runtime::clock::ManualClock;
use tetrarch_runtime::metrics::Metrics;
use tetrarch_runtime::{Env, causes};
use tetrarch_types::NodeId;

const DAY: Duration = Duration::from_secs(86_400);

/// Returns an authority and the files of a node.
fn node(root: &Path, node: u64) -> (CertificateDirectory, NodeFiles) {
    let directory = CertificateDirectory::new(root, &*Env::tokio().clock);
    if !directory.authority().exists() {
        directory.create_authority().unwrap();
    }
    let files = directory.create_node(NodeId(node), &["127.0.0.1".into()], 30 * DAY).unwrap();
    (directory, files)
}

fn load(files: &NodeFiles, node: u64) -> Result<NodeTls, TlsError> {
    NodeTls::load(files.clone(), NodeId(node), &*Env::tokio().clock)
}

/// Connects in memory. Returns the owner of the client's certificate, as the server sees it.
async fn connect(
    server: &NodeTls,
    client: Arc<rustls::ClientConfig>,
    name: String,
) -> std::io::Result<Option<CertificateOwner>> {
    let (near, far) = tokio::io::duplex(64 * 1024);
    let accepted = async {
        let mut stream = TlsAcceptor::from(server.server()).accept(far).await?;
        stream.write_all(b"hello").await?;
        stream.shutdown().await?;
        let certificates = stream.get_ref().1.peer_certificates();
        Ok(certificates.and_then(|all| CertificateOwner::of(all.first()?)))
    };
    let connected = async {
        let name = ServerName::try_from(name).unwrap();
        let mut stream = TlsConnector::from(client).connect(name, near).await?;
        let mut text = String::new();
        stream.read_to_string(&mut text).await?;
        assert_eq!(text, "hello");
        std::io::Result::Ok(())
    };
    let (accepted, connected) = tokio::join!(accepted, connected);
    connected?;
    accepted
}

#[tokio::test(start_paused = true)]
async fn certificates_identify_nodes_and_users() {
    let root = tempfile::tempdir().unwrap();
    let (directory, one) = node(root.path(), 1);
    let (_, two) = node(root.path(), 2);
    let (one, two) = (load(&one, 1).unwrap(), load(&two, 2).unwrap());
    let owner = connect(&one, two.peer(), node_name(NodeId(1))).await.unwrap().unwrap();
    assert!(owner.is_node(NodeId(2)) && !owner.is_node(NodeId(1)));
    // Another node than the wanted one.
    let wrong = connect(&one, two.peer(), node_name(NodeId(3))).await.unwrap_err();
    assert!(wrong.to_string().contains("not valid for name"), "{wrong}");

    let authority = ClientFiles::default().authority(directory.authority());
    let nobody = ClientTls::load(&authority).unwrap();
    let config = |tls: &ClientTls| Arc::new(tls.config(&["http/1.1"]));
    assert_eq!(connect(&one, config(&nobody), "127.0.0.1".into()).await.unwrap(), None);
    let made = directory.create_client("ada", DAY).unwrap();
    let ada = ClientTls::load(&authority.certificate(made.certificate, made.key)).unwrap();
    let owner = connect(&one, config(&ada), "127.0.0.1".into()).await.unwrap();
    assert_eq!(owner, Some(CertificateOwner::User("ada".into())));
    // A user cannot connect as a node to a node that uses another authority.
    let elsewhere = tempfile::tempdir().unwrap();
    let (_, other) = node(elsewhere.path(), 1);
    let other = load(&other, 1).unwrap();
    connect(&other, config(&ada), "127.0.0.1".into()).await.unwrap_err();
    connect(&other, two.peer(), node_name(NodeId(1))).await.unwrap_err();
}

#[tokio::test(start_paused = true)]
async fn new_files_are_used_once_complete_and_valid() {
    let (root, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (directory, files) = node(root.path(), 1);
    let tls = load(&files, 1).unwrap();
    let clock = Env::tokio().clock;
    let before = tls.server();
    assert!(!tls.read_again(&*clock).unwrap());
    let metrics = Metrics::default();
    tls.register(&metrics);
    let expiry = || {
        let text = metrics.text(true);
        let name = "tetrarch_tls_certificate_expiry_timestamp_seconds ";
        text.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok()).unwrap()
    };
    let first = expiry();
    assert!(first > clock.wall_ms() / 1_000 + 29 * DAY.as_secs());

    let aside = tempfile::tempdir().unwrap();
    for name in ["ca.pem", "ca-key.pem"] {
        fs::copy(root.path().join(name), aside.path().join(name)).unwrap();
    }
    let aside = CertificateDirectory::new(aside.path(), &*clock);
    let newer = aside.create_node(NodeId(1), &["127.0.0.1".into()], 60 * DAY).unwrap();
    let (_, foreign) = node(elsewhere.path(), 1);
    let whole = fs::read(&newer.certificate).unwrap();
    for unfit in [&whole[..whole.len() / 2], b"", &whole, &fs::read(foreign.certificate).unwrap()] {
        fs::write(&files.certificate, unfit).unwrap();
        tls.read_again(&*clock).unwrap_err();
        assert!(Arc::ptr_eq(&before, &tls.server()), "the old certificate stays in use");
    }
    fs::write(&files.certificate, &whole).unwrap();
    fs::copy(&newer.key, &files.key).unwrap();
    assert!(tls.read_again(&*clock).unwrap());
    assert!(!Arc::ptr_eq(&before, &tls.server()));
    assert!(expiry() > first + 29 * DAY.as_secs());
    let client = ClientTls::load(&ClientFiles::default().authority(directory.authority())).unwrap();
    connect(&tls, Arc::new(client.config(&[])), "127.0.0.1".into()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn no_session_is_resumed() {
    let root = tempfile::tempdir().unwrap();
    let tls = load(&node(root.path(), 1).1, 1).unwrap();
    let mut config = rustls::ClientConfig::clone(&tls.peer());
    config.resumption = rustls::client::Resumption::in_memory_sessions(256);
    let connector = TlsConnector::from(Arc::new(config));
    for _ in 0..2 {
        let (near, far) = tokio::io::duplex(64 * 1024);
        let name = ServerName::try_from(node_name(NodeId(1))).unwrap();
        let accept = TlsAcceptor::from(tls.server()).accept(far);
        let (mut server, mut client) =
            tokio::try_join!(accept, connector.connect(name, near)).unwrap();
        // The client takes tickets when it reads.
        server.write_u8(1).await.unwrap();
        client.read_u8().await.unwrap();
        assert_eq!(server.get_ref().1.handshake_kind(), Some(rustls::HandshakeKind::Full));
    }
}

#[test]
fn certificates_that_peers_refuse_are_not_loaded() {
    let (root, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (directory, files) = node(root.path(), 1);
    let (_, foreign) = node(elsewhere.path(), 1);
    let clock = ManualClock::default();
    clock.advance(DAY);
    let past = CertificateDirectory::new(root.path(), &clock);
    let ended = past.create_node(NodeId(9), &[], Duration::ZERO).unwrap();
    let CreatedFiles { certificate, key } = directory.create_client("ada", DAY).unwrap();
    let user = NodeFiles { certificate, key, authority: directory.authority() };
    let missing = root.path().join("missing.pem");
    for (files, id, text) in [
        (files.clone(), 2, "it is not for the name node-2.tetrarch.internal"),
        (NodeFiles { authority: foreign.authority, ..files.clone() }, 1, "no CA"),
        (NodeFiles { key: foreign.key, ..files.clone() }, 1, "does not belong"),
        (NodeFiles { key: files.certificate.clone(), ..files.clone() }, 1, "no private key"),
        (NodeFiles { certificate: files.key.clone(), ..files.clone() }, 1, "no certificate"),
        (NodeFiles { key: missing, ..files.clone() }, 1, "missing.pem"),
        (NodeFiles { authority: "/dev/zero".into(), ..files }, 1, "more than"),
        (ended, 9, "it has expired"),
        (user, 1, "it is not both for servers and for clients"),
    ] {
        let error = load(&files, id).unwrap_err();
        assert!(causes(&error).contains(text), "{text}: {}", causes(&error));
    }
}

#[tokio::test(start_paused = true)]
async fn a_client_uses_exchanged_files_for_new_connections() {
    let (root, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (old, files) = node(root.path(), 1);
    let (new, newer) = node(elsewhere.path(), 1);
    let (old_node, new_node) = (load(&files, 1).unwrap(), load(&newer, 1).unwrap());
    let (ada, bob) =
        (old.create_client("ada", DAY).unwrap(), new.create_client("bob", DAY).unwrap());
    let own = tempfile::tempdir().unwrap();
    let [ca, certificate, key] = ["ca", "certificate", "key"].map(|name| own.path().join(name));
    for (from, to) in [(old.authority(), &ca), (ada.certificate, &certificate), (ada.key, &key)] {
        fs::copy(from, to).unwrap();
    }
    let files = ClientFiles::default().authority(&ca).certificate(&certificate, &key);
    let tls = ClientTls::load(&files).unwrap();
    let owner = async |node: &NodeTls| {
        connect(node, Arc::new(tls.config(&["h2"])), "127.0.0.1".into()).await.ok().flatten()
    };
    let user = |name: &str| Some(CertificateOwner::User(name.into()));
    assert_eq!((owner(&old_node).await, owner(&new_node).await), (user("ada"), None));
    // The certificate does not fit the key yet.
    fs::copy(bob.certificate, &certificate).unwrap();
    assert_eq!(owner(&old_node).await, user("ada"));
    fs::copy(bob.key, &key).unwrap();
    fs::write(&ca, "").unwrap();
    assert_eq!(owner(&old_node).await, user("ada"));
    fs::copy(new.authority(), &ca).unwrap();
    assert_eq!((owner(&old_node).await, owner(&new_node).await), (None, user("bob")));
}

#[test]
fn an_authority_signs_only_with_its_own_key() {
    let (root, elsewhere) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let (directory, files) = node(root.path(), 1);
    node(elsewhere.path(), 1);
    let key = root.path().join("ca-key.pem");
    for (other, text) in [
        (elsewhere.path().join("ca-key.pem"), "ca-key.pem does not belong to the certificate"),
        (files.certificate, "ca-key.pem has no private key"),
    ] {
        fs::write(&key, fs::read(other).unwrap()).unwrap();
        let error = directory.create_client("ada", DAY).unwrap_err().to_string();
        assert!(error.contains(text), "{error}");
        assert!(!root.path().join("client-ada.pem").exists());
    }
}

#[test]
fn nothing_is_overwritten_and_keys_are_private() {
    let root = tempfile::tempdir().unwrap();
    let directory = CertificateDirectory::new(root.path().join("new"), &*Env::tokio().clock);
    assert!(matches!(directory.create_client("ada", DAY), Err(CreateError::Authority { .. })));
    let made = directory.create_authority().unwrap();
    let mode = fs::metadata(&made.key).unwrap().permissions().mode();
    assert_eq!(mode & 0o777, 0o600);
    let before = fs::read(&made.certificate).unwrap();
    assert!(matches!(directory.create_authority(), Err(CreateError::Exists(_))));
    assert_eq!(fs::read(&made.certificate).unwrap(), before);
    for host in
        ["a:1", "", "a b", "http://a", "node-2.tetrarch.internal", "NODE-2.Tetrarch.Internal."]
    {
        let made = directory.create_node(NodeId(1), &[host.into()], DAY);
        assert!(matches!(made, Err(CreateError::Name { .. })), "{host}");
    }
    for user in ["", "../ada", "a b", "a+b", "é", &"a".repeat(65)] {
        let made = directory.create_client(user, DAY);
        assert!(matches!(made, Err(CreateError::Name { .. })), "{user}");
    }
    let hosts = ["::1", "kv-1.example", "*.example"].map(str::to_owned);
    directory.create_node(NodeId(1), &hosts, DAY).unwrap();
}
