//! The clients of groups share the connections of the client that has opened them.

use super::*;
use crate::messages::client::Reply;

/// Starts the client of a group on the thread of `home`.
async fn open_group(home: &App, options: ClientOptions) -> App {
    let notify = Arc::new(Notify::new());
    let (status, waker) = (home.spawned.app_channel.status.clone(), Box::new(TestWaker(notify.clone())));
    let (app_channel, client) = create_unstarted(options.for_group(7, None), status, waker);
    home.request(Request::Client(client));
    let mut app =
        App { spawned: Spawned { app_channel, thread: None }, notify, seen: VecDeque::new(), results: Vec::new() };
    app.until("the start", |completion| matches!(completion, Completion::Listening { .. }).then_some(())).await;
    app
}

#[test]
fn groups_share_a_connection() {
    run(async {
        let cluster = Rc::<Cluster>::default();
        let host = Host::start(1, &cluster, NetworkOptions::default());
        let home = App::started(options(vec![address_of_host(&host)])).await;
        let other_name = options(vec![Address::Tcp(format!("localhost:{}", host.address.port()))]);
        let other_name = ClientOptions { session_ttl: Duration::ZERO, ..other_name };
        let (mut one, other) = tokio::join!(open_group(&home, other_name.clone()), open_group(&home, other_name));
        one.propose([1], None);
        one.wait_for_results(1).await;
        let is_counted = |host: &Host| host.network.borrow().client_connections() == 1;
        with_deadline("the connections", host.until(is_counted)).await;
        assert!(host.requests.borrow().contains(&"Hibernation".to_owned()));
        other.request(Request::Close { drain: Duration::ZERO });
        with_deadline("one has left", host.until(|host| host.clients() == 2)).await;
        assert!(host.requests.borrow().contains(&"Close".to_owned()));
    });
}

#[test]
fn a_group_with_too_much_pending_is_held_back_and_the_others_are_not() {
    run(async {
        let host = Host::start(1, &Rc::default(), NetworkOptions::default());
        let options = options(vec![address_of_host(&host)]);
        let mut home = App::started(options.clone()).await;
        let mut slow = open_group(&home, options).await;
        host.fault.set(HostFault::HangsWhileIdle);
        let (kind, payload) = (CommandKind::Object, vec![0; 4 << 20]);
        slow.request(Request::Query { token: 1, kind, is_stale: true, payload, deadline_ns: None });
        with_deadline("the query", host.until(|host| !host.requests.borrow().is_empty())).await;
        host.fault.set(HostFault::None);
        slow.propose([2], None);
        for count in 1..=3 {
            home.propose([count as Token], None);
            home.wait_for_results(count).await;
        }
        assert_eq!(host.proposed.borrow().len(), 3, "the slow group has sent more");
        host.send_to_newest(Reply::Answered { call: 1, index: 0, answer: b"" });
        slow.wait_for_results(2).await;
    });
}

/// The group sends no heartbeats, and knows no other address.
#[test]
fn an_idle_group_leaves_a_silent_node_for_the_one_that_its_client_uses() {
    run(async {
        let cluster = Rc::default();
        let [silent, current] = [1, 2].map(|id| Host::start(id, &cluster, NetworkOptions::default()));
        let home = App::started(options(vec![address_of_host(&current)])).await;
        let proxy = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut options = options(vec![Address::Tcp(proxy.local_addr().unwrap().to_string())]);
        options.dialling.silence_timeout = Duration::from_millis(900);
        let mut sockets = None;
        let forward = async {
            let (client, _) = { proxy }.accept().await.unwrap();
            let (client, node) =
                sockets.insert((client, tokio::net::TcpStream::connect(silent.address).await.unwrap()));
            tokio::io::copy_bidirectional(client, node).await
        };
        let use_group = async {
            let mut group = open_group(&home, options).await;
            group.propose([1], None);
            group.wait_for_results(1).await;
            group
        };
        let _group = tokio::select! {
            group = use_group => group,
            ended = forward => panic!("{ended:?}"),
        };
        with_deadline("the group", current.until(|host| host.clients() == 2)).await;
    });
}
