//! Tests of the key that a namespace gets, of the cleanup after a failure, and of a slow daemon.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::extract::{Query, State};
use axum::routing::{delete, get, post};
use axum::{Json, Router};
use weft_api::attach::{Attachment, ChangeRequest, DetachReply};
use weft_api::path;

use super::*;

#[test]
fn namespace_key_does_not_depend_on_the_spelling_of_the_path() {
    let dir = tempfile::tempdir().unwrap();
    let root = dir.path().canonicalize().unwrap();
    std::fs::create_dir(root.join("run")).unwrap();
    std::os::unix::fs::symlink(root.join("run"), root.join("var-run")).unwrap();
    std::fs::write(root.join("run/a"), "").unwrap();
    let key = root.join("run/a");
    assert_eq!(existing(&root.join("var-run/a")).unwrap(), key);
    assert_eq!(existing(&root.join("run/../run/./a")).unwrap(), key);
    std::fs::remove_file(&key).unwrap();
    assert_eq!(as_canonical(&root.join("var-run/a")), key);
}

#[test]
fn bare_name_is_that_of_ip_netns_unless_it_is_a_file() {
    // The tests run in the directory of the crate.
    assert_eq!(by_name(Path::new("src")), Some("/run/netns/src".into()));
    for path in ["Cargo.toml", "./web", "a/web", "/web", ".."] {
        assert_eq!(by_name(Path::new(path)), None, "{path}");
    }
}

#[test]
fn missing_namespace_is_reported() {
    let error = existing(Path::new("/nowhere/ns")).unwrap_err();
    assert_eq!(
        error.to_string(),
        "cannot open the network namespace /nowhere/ns: No such file or directory (os error 2): \
         use the path of an existing one, `ip netns add NAME` creates /run/netns/NAME"
    );
    assert_eq!(error.exit(), super::super::Exit::Failed);
}

#[test]
fn path_below_proc_is_its_own_key() {
    let own = format!("/proc/{}/ns/net", std::process::id());
    assert_eq!(existing(Path::new(&own)).unwrap(), Path::new(&own));
}

#[test]
fn failed_attach_releases_new_addresses() {
    let stub = Stub::new(Vec::new());
    let error = stub.attach();
    assert!(error.starts_with("cannot enter the network namespace"), "{error}");
    assert_eq!(stub.reserved(), []);
}

#[test]
fn failed_repetition_keeps_existing_addresses() {
    let stub = Stub::new(vec![attachment()]);
    let error = stub.attach();
    assert!(error.starts_with("cannot enter the network namespace"), "{error}");
    assert_eq!(stub.reserved(), [attachment()]);
}

#[tokio::test(start_paused = true)]
async fn commands_wait_for_a_change_that_takes_the_kernel_half_a_minute() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("weft.sock");
    // The time is virtual, so the test does not wait.
    let slow = |reserved: Reserved| async {
        tokio::time::sleep(Duration::from_secs(30)).await;
        reserve(reserved).await
    };
    let routes = Router::new()
        .route(path::EXPOSE_OUTSIDE, delete(slow))
        .route(path::CHANGE_ATTACHMENT, post(slow))
        .with_state(Arc::default());
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    tokio::spawn(axum::serve(listener, routes).into_future());
    let client = crate::client(Some(&socket));
    let hidden: AttachReply = client.delete(path::EXPOSE_OUTSIDE).await.unwrap();
    let changed = client.change(&ChangeRequest::default()).await.unwrap();
    assert_eq!([hidden.attachment, changed.attachment], [attachment(), attachment()]);
}

/// A stub of the daemon with at most one attachment. Creating the interface always fails, because
/// the namespace is a plain file. The lab tests cover the successful case with the real daemon.
struct Stub {
    dir: tempfile::TempDir,
    reserved: Arc<Mutex<Vec<Attachment>>>,
}

impl Stub {
    fn new(reserved: Vec<Attachment>) -> Self {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join("netns"), "").unwrap();
        Self { dir, reserved: Arc::new(Mutex::new(reserved)) }
    }

    /// Attaches and returns the error.
    fn attach(&self) -> String {
        let socket = self.dir.path().join("weft.sock");
        let request = AttachRequest {
            container: "c".into(),
            ifname: "eth0".into(),
            ..AttachRequest::default()
        };
        let outcome = block_on(async {
            let listener = tokio::net::UnixListener::bind(&socket).unwrap();
            let routes = Router::new()
                .route(path::ATTACHMENTS, get(list).post(reserve).delete(release))
                .with_state(self.reserved.clone());
            let server = tokio::spawn(axum::serve(listener, routes).into_future());
            let netns = self.dir.path().join("netns");
            let outcome = reserve_and_connect(&Client::new(socket.clone()), netns, &request).await;
            server.abort();
            outcome
        });
        outcome.unwrap_err().to_string()
    }

    fn reserved(&self) -> Vec<Attachment> {
        self.reserved.lock().unwrap().clone()
    }
}

type Reserved = State<Arc<Mutex<Vec<Attachment>>>>;

async fn list(State(reserved): Reserved) -> Json<Vec<Attachment>> {
    Json(reserved.lock().unwrap().clone())
}

async fn reserve(State(reserved): Reserved) -> Json<AttachReply> {
    *reserved.lock().unwrap() = vec![attachment()];
    Json(AttachReply { attachment: attachment(), bridge: "weft".into(), mtu: 1400, dns: None })
}

async fn release(State(reserved): Reserved, query: Query<AttachmentQuery>) -> Json<DetachReply> {
    assert_eq!(query.0, AttachmentQuery::of("c", "eth0"));
    Json(DetachReply { detached: std::mem::take(&mut *reserved.lock().unwrap()) })
}

fn attachment() -> Attachment {
    Attachment {
        container: "c".into(),
        ifname: "eth0".into(),
        mac: "0a:58:0a:20:00:01".into(),
        ips: vec!["10.32.0.1/12".parse().unwrap()],
        ..Attachment::default()
    }
}
