//! TLS between nodes on loopback. The certificate of node n is for 127.0.0.n, its address.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicBool;

use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, DnType, IsCa, KeyPair, SanType, date_time_ymd};
use tempfile::TempDir;

use super::test_store::TestFile;
use super::*;
use crate::messages::admin::{AdminOperation, AdminRequest, Answer, Response};
use crate::transport::admin::client::{CallError, ToolCall};
use crate::transport::tls::certificate::{ROLE_URI_PREFIX, Rights};
use crate::transport::tls::{Tls, TlsFiles};

/// A CA, and the certificate files that it has signed.
pub(in crate::transport) struct Authority {
    ca: CertifiedIssuer<'static, KeyPair>,
    dir: TempDir,
}

impl Authority {
    pub fn new() -> Self {
        let mut params = CertificateParams::default();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.distinguished_name.push(DnType::CommonName, "a cluster's CA");
        let this = Self {
            ca: CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap(),
            dir: tempfile::tempdir().unwrap(),
        };
        std::fs::write(this.dir.path().join("ca.pem"), this.ca.pem()).unwrap();
        this
    }

    /// A new certificate for 127.0.0.`id`.
    pub fn files(&self, id: NodeId) -> TlsFiles {
        self.files_for(&format!("127.0.0.{id}"), |_| {})
    }

    fn files_for(&self, host: &str, change: impl FnOnce(&mut CertificateParams)) -> TlsFiles {
        let number = std::fs::read_dir(self.dir.path()).unwrap().count();
        let at = |what: &str| self.dir.path().join(format!("{host}-{number}.{what}"));
        self.write(host, &at("pem"), &at("key"), change);
        let ca = self.dir.path().join("ca.pem");
        TlsFiles { cert: Some(at("pem")), key: Some(at("key")), ca, directory: PathBuf::new(), anonymous: Rights::NONE }
    }

    fn write(&self, host: &str, cert: &Path, key: &Path, change: impl FnOnce(&mut CertificateParams)) {
        let mut params = CertificateParams::new([host.to_owned()]).unwrap();
        change(&mut params);
        let own = KeyPair::generate().unwrap();
        std::fs::write(cert, params.signed_by(&own, &self.ca).unwrap().pem()).unwrap();
        std::fs::write(key, own.serialize_pem()).unwrap();
    }
}

/// Limits a certificate to that role.
fn with_role(role: &str) -> impl FnOnce(&mut CertificateParams) + '_ {
    move |params| params.subject_alt_names.push(SanType::URI(format!("{ROLE_URI_PREFIX}{role}").try_into().unwrap()))
}

fn start(id: NodeId, tls: impl Into<Option<TlsFiles>>) -> NodeConfig {
    let mut start = NodeConfig::new(id);
    start.at = (IpAddr::from([127, 0, 0, u8::try_from(id).unwrap()]), 0).into();
    start.options.tls = tls.into().map(|files| Rc::new(Tls::new(files).unwrap()));
    start
}

/// Sends an operator's request over TLS, like a program without a tokio runtime.
async fn ask(address: String, tls: impl Into<Option<TlsFiles>>) -> Result<Answer, CallError> {
    let call = ToolCall {
        endpoint: None,
        address,
        cluster: "test".into(),
        ask: AdminOperation::Snapshot(()),
        timeout: DEADLINE,
        tls: tls.into(),
    };
    let caller = tokio::task::spawn_blocking(move || call.run(&AtomicBool::new(false)));
    with_deadline("a tool's answer", caller).await.unwrap()
}

#[test]
fn frames_of_all_sizes_and_snapshots_pass_between_nodes_that_trust_each_other() {
    run(async {
        let authority = Authority::new();
        let (mut one, mut two) = pair(start(1, authority.files(1)), start(2, authority.files(2))).await;
        // More than a TLS record, more than one read, more than a socket takes without blocking.
        let sizes = [0, 1, 16 << 10, 100_000, 3 << 20, 5];
        for (index, bytes) in (1..).zip(sizes) {
            assert!(one.send(2, index, bytes) && two.send(1, index, bytes));
            one.network.flush();
            two.network.flush();
        }
        let expected =
            |from, to| (1..).zip(sizes).map(|(index, bytes)| message(from, to, index, bytes)).collect::<Vec<_>>();
        let (there, back): (Vec<_>, Vec<_>) = (two.raft(1, sizes.len()).await, one.raft(2, sizes.len()).await);
        assert!(there == expected(1, 2) && back == expected(2, 1), "they arrive as they were, in order");

        let file = TestFile::of(70, 300_000);
        one.send_file(2, &file);
        two.receives(1, &file).await;
        assert_eq!(one.sent().await, (2, 70, Ok(())));
    });
}

/// Lets node 1, whose certificate is valid, and node 2 dial each other. Returns why they are not connected, and the
/// warnings in the log.
fn refusals_between(authority: &Authority, two: NodeConfig) -> [(String, Vec<String>); 2] {
    let log = TestLog::default();
    let _guard = tracing::dispatcher::set_default(&log.dispatch());
    let mut dial_errors = [String::new(), String::new()];
    run(async {
        let mut nodes = [start(1, authority.files(1)).node(), two.node()];
        let addresses = [nodes[1].address(), nodes[0].address()];
        for ((node, peer), address) in nodes.iter_mut().zip([2, 1]).zip(addresses) {
            node.network.set_peer(peer, &address);
        }
        for ((node, peer), dial_error) in nodes.iter_mut().zip([2, 1]).zip(&mut dial_errors) {
            let event = node.until("a refusal", |event| match event {
                NetworkEvent::Refused { dialled: true, code, .. } => Some(Ok(code)),
                NetworkEvent::Up { peer, .. } => Some(Err(peer)),
                _ => None,
            });
            event.await.expect("no node is admitted");
            assert!(!node.network.is_connected(peer));
            *dial_error = node.network.dial_error(peer).unwrap();
        }
    });
    let warnings = |node: &str| {
        let lines = log.lines("").into_iter().filter(|line| line.field("node") == Some(node));
        lines.filter(|line| line.level == tracing::Level::WARN).map(|line| line.message().to_owned()).collect()
    };
    let [one, two] = dial_errors;
    [(one, warnings("1")), (two, warnings("2"))]
}

#[test]
fn an_untrusted_peer_is_refused_with_a_reason_on_both_sides() {
    let (authority, foreign) = (Authority::new(), Authority::new());
    let of_another = TlsFiles { ca: authority.dir.path().join("ca.pem"), ..foreign.files(2) };
    let expired = |params: &mut CertificateParams| params.not_after = date_time_ymd(2020, 1, 1);
    let early = |params: &mut CertificateParams| params.not_before = date_time_ymd(4000, 1, 1);
    let other_names = "is for 127.0.0.3, and the node is known at 127.0.0.2";
    let cases = [
        ("plain", None, ["it does not support TLS 1.3", "node 1 accepts connections with TLS only"]),
        (
            "a certificate of another CA",
            Some(of_another),
            ["is not from a CA that is trusted", "is not from a CA that it trusts"],
        ),
        ("a wholly foreign CA", Some(foreign.files(2)), ["is not from a CA that", "is not from a CA that"]),
        ("expired", Some(authority.files_for("127.0.0.2", expired)), ["has expired: renew it", "has expired, or"]),
        ("too early", Some(authority.files_for("127.0.0.2", early)), ["not valid yet", "or is not valid yet"]),
        ("another name", Some(authority.files(3)), [other_names, other_names]),
        (
            "another role",
            Some(authority.files_for("127.0.0.2", with_role("client"))),
            [
                "the certificate of node 2 is limited to other roles",
                "the certificate of node 2 is limited to other roles",
            ],
        ),
    ];
    for (case, files, expected) in cases {
        for ((dial_error, log), expected) in refusals_between(&authority, start(2, files)).iter().zip(expected) {
            assert!(dial_error.contains(expected), "{case}: {dial_error}");
            assert!(log.iter().any(|line| line.contains(expected)), "{case}: {log:?}");
        }
    }
}

#[test]
fn a_node_cannot_impersonate_another_with_its_own_certificate() {
    run(async {
        let authority = Authority::new();
        let mut one = start(1, authority.files(1)).node();
        one.network.set_peer(2, "127.0.0.2:1");
        // The third node claims to be node 2, and even advertises the host of its certificate.
        let mut third = NodeConfig { at: "127.0.0.3:0".parse().unwrap(), ..start(2, authority.files(3)) }.node();
        third.network.set_peer(1, &one.address());
        let (peer, by_us, code, reason) = third.refused().await;
        assert_eq!((peer, by_us, code), (1, false, RefusalCode::Certificate));
        assert!(reason.contains("the certificate of node 2 is for 127.0.0.3"), "{reason}");
        assert_eq!(one.peer_admission.admit_calls.get(), 0, "the node is refused before its membership is checked");
    });
}

#[test]
fn operators_need_a_certificate_of_their_own() {
    run(async {
        let authority = Authority::new();
        let mut node = start(1, authority.files(1)).node();
        let anonymous = TlsFiles { cert: None, key: None, ..authority.files(1) };
        let foreign = Authority::new();
        let cases = [
            (None, "node 1 accepts connections with TLS only"),
            (Some(authority.files(9)), "commands need one that names aioraft:role:admin"),
            (
                Some(authority.files_for("writer", with_role("client"))),
                "commands need one that names aioraft:role:admin",
            ),
            (
                Some(authority.files_for("else", with_role("superuser"))),
                "commands need one that names aioraft:role:admin",
            ),
            (Some(anonymous), "asks for a certificate"),
            (
                Some(TlsFiles { ca: authority.dir.path().join("ca.pem"), ..foreign.files(1) }),
                "not from a CA that it trusts",
            ),
        ];
        for (files, expected) in cases {
            let refused = ask(node.address(), files).await;
            assert!(
                matches!(&refused, Err(CallError::Refused(refusal)) if refusal.reason.contains(expected)),
                "{refused:?} instead of {expected}"
            );
        }
        let caller = tokio::task::spawn_local(ask(node.address(), authority.files_for("operator", with_role("admin"))));
        let (connection, AdminRequest { number, .. }) = node.next_tool_request().await;
        node.network.answer(connection, &Response { number, answer: Some(Answer::Snapshot(7)) });
        assert_eq!(with_deadline("the answer", caller).await.unwrap(), Ok(Answer::Snapshot(7)));

        let open = start(4, TlsFiles { anonymous: Rights::READ_ONLY, ..authority.files(4) }).node();
        let refused = ask(open.address(), TlsFiles { cert: None, key: None, ..authority.files(9) }).await;
        let expected = "at node 4, only clients may connect without a certificate";
        assert!(
            matches!(&refused, Err(CallError::Refused(refusal)) if refusal.reason.contains(expected)),
            "{refused:?}"
        );

        // A tool does not send its request to a server that is not a node.
        let client = start(2, authority.files_for("127.0.0.2", with_role("client"))).node();
        let refused = ask(client.address(), authority.files_for("operator", with_role("admin"))).await;
        assert!(
            matches!(&refused, Err(CallError::Refused(refusal)) if refusal.code == RefusalCode::Role),
            "{refused:?}"
        );
        let plain = NodeConfig::new(3).node();
        let refused = ask(plain.address(), authority.files_for("operator", with_role("admin"))).await;
        assert!(
            matches!(&refused, Err(CallError::Refused(refusal)) if refusal.reason.contains("not support TLS 1.3")),
            "{refused:?}"
        );
    });
}

/// How often a node has logged that it uses new certificates, and that it cannot.
fn reload_counts(log: &TestLog) -> (usize, usize) {
    (log.lines("reloaded the TLS certificates").len(), log.lines("new certificates cannot be used").len())
}

#[test]
fn new_certificates_apply_to_new_connections_and_open_connections_stay() {
    let log = TestLog::default();
    let _guard = tracing::dispatcher::set_default(&log.dispatch());
    run(async {
        let authority = Authority::new();
        let files = authority.files(1);
        let (mut one, mut two) = pair(start(1, files.clone()), start(2, authority.files(2))).await;
        // The new certificate is from a CA that the operator's tool does not trust. So the tool's calls fail once node
        // 1 uses it.
        let foreign = Authority::new();
        let (cert, key): (PathBuf, PathBuf) = (files.cert.clone().unwrap(), files.key.clone().unwrap());
        let valid = [std::fs::read(&cert).unwrap(), std::fs::read(&key).unwrap()];
        let operator = authority.files_for("operator", with_role("admin"));

        std::fs::write(&key, "half a key").unwrap();
        let mut index = 0;
        let mut until = async |is_expected: &dyn Fn(&Result<Answer, CallError>) -> bool| {
            with_deadline("other certificates", async {
                loop {
                    // Meanwhile, messages continue on the existing connections.
                    index += 1;
                    one.send_now(2, index);
                    assert_eq!(two.raft(1, 1).await[0].index, index);
                    let caller = tokio::task::spawn_local(ask(one.address(), operator.clone()));
                    while !caller.is_finished() {
                        one.events.take(&mut one.batch);
                        for event in one.batch.drain(..) {
                            // Both nodes dial, so the route may still move to the second connection.
                            assert!(
                                !matches!(event, NetworkEvent::Down { .. } | NetworkEvent::Rerouted { lost: true, .. }),
                                "{event:?}"
                            );
                            if let NetworkEvent::ToolRequest { connection, request: AdminRequest { number, .. } } =
                                event
                            {
                                one.network.answer(connection, &Response { number, answer: Some(Answer::Snapshot(7)) });
                            }
                        }
                        tokio::task::yield_now().await;
                    }
                    if is_expected(&caller.await.unwrap()) {
                        return;
                    }
                }
            })
            .await;
        };
        until(&|answer| answer.is_ok() && reload_counts(&log) == (0, 1)).await;
        foreign.write("127.0.0.1", &cert, &key, |_| {});
        until(&|answer| matches!(answer, Err(CallError::Unreachable(why)) if why.contains("not from a CA"))).await;
        assert_eq!(reload_counts(&log), (1, 1), "the unusable key is logged only once");
        std::fs::write(&cert, &valid[0]).unwrap();
        std::fs::write(&key, &valid[1]).unwrap();
        until(&Result::is_ok).await;
    });
}

#[test]
fn unusable_files_are_named_with_the_cause() {
    let authority = Authority::new();
    let valid = authority.files(1);
    let refused = |files: TlsFiles| Tls::new(files).err().unwrap().to_string();
    let path = |name: &str| authority.dir.path().join(name);
    std::fs::write(path("empty"), "").unwrap();
    let message = refused(TlsFiles { ca: path("missing.pem"), ..valid.clone() });
    assert!(
        message.contains("ca=") && message.contains("missing.pem") && message.contains("cannot be read"),
        "{message}"
    );
    let message = refused(TlsFiles { cert: Some(path("empty")), ..valid.clone() });
    assert!(message.contains("cert=") && message.contains("it is empty"), "{message}");
    let message = refused(TlsFiles { key: Some(path("empty")), ..valid.clone() });
    assert!(message.contains("key=") && message.contains("it is empty"), "{message}");
    let message = refused(TlsFiles { key: authority.files(2).key, ..valid.clone() });
    assert!(message.contains("key=") && message.contains("not the key of the certificate"), "{message}");
    let message = refused(TlsFiles { cert: None, key: None, ..valid });
    assert!(message.contains("give cert= and key="), "{message}");
}
