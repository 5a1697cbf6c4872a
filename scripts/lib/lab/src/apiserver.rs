//! A real etcd and kube-apiserver for tests. `scripts/test --only apiserver` installs the programs in `target/apiserver`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use serde_json::json;
use socket2::{Domain, Socket, Type};

use crate::namespace::{inside, run};
use crate::testing::{Background, eventually};

/// The time limit for the API server's start, which takes seconds on an idle machine.
const READY: Duration = Duration::from_secs(180);

/// The service account that the manifest creates for Weft.
pub const ACCOUNT: &str = "system:serviceaccount:kube-system:weft";

/// A cluster without nodes. The programs end when this value is dropped.
///
/// Its methods panic if something fails.
#[derive(Debug)]
pub struct ApiServer {
    /// The directory with credentials, state and logs.
    dir: PathBuf,
    /// The network namespace of the programs, or `None` for that of the caller.
    namespace: Option<String>,
    address: String,
    /// The port of the API server.
    pub port: u16,
    etcd_url: String,
    // Fields are dropped in order: the API server ends before etcd.
    server: Option<Background>,
    _etcd: Background,
    _ports: [Socket; 2],
}

impl ApiServer {
    /// Starts the programs on an address of a network namespace. `dir` must be empty, and exist for longer than the
    /// programs.
    pub fn start(dir: PathBuf, namespace: Option<String>, address: &str) -> Self {
        credentials(&dir, address);
        let ((etcd_port, for_etcd), (port, for_server)) = (reserve_port(), reserve_port());
        let etcd_url = format!("http://127.0.0.1:{etcd_port}");
        let mut etcd = command(namespace.as_deref(), "etcd");
        etcd.arg("--data-dir")
            .arg(dir.join("etcd"))
            .args(["--listen-client-urls", &etcd_url, "--advertise-client-urls", &etcd_url])
            // There are no other members, so any free port will do.
            .args(["--listen-peer-urls", "http://127.0.0.1:0"]);
        let etcd = Background::logged(&mut etcd, &dir.join("etcd.log"));
        let (address, _ports) = (address.to_owned(), [for_etcd, for_server]);
        let mut cluster =
            Self { dir, namespace, address, port, etcd_url, server: None, _etcd: etcd, _ports };
        cluster.serve();
        cluster
    }

    /// Kills the API server. Its data remains.
    pub fn stop(&mut self) {
        self.server = None;
    }

    /// Starts the API server, and waits until it is ready.
    pub fn serve(&mut self) {
        let pki = |name: &str| self.dir.join(name).display().to_string();
        let mut server = command(self.namespace.as_deref(), "kube-apiserver");
        server
            .arg(format!("--etcd-servers={}", self.etcd_url))
            .arg(format!("--bind-address={}", self.address))
            .arg(format!("--advertise-address={}", self.address))
            .arg(format!("--secure-port={}", self.port))
            .args(["--service-cluster-ip-range=10.96.0.0/24", "--authorization-mode=RBAC"])
            .arg(format!("--token-auth-file={}", pki("tokens.csv")))
            .arg(format!("--tls-cert-file={}", pki("server.crt")))
            .arg(format!("--tls-private-key-file={}", pki("server.key")))
            .arg("--service-account-issuer=https://kubernetes.default.svc")
            .arg(format!("--service-account-key-file={}", pki("accounts.key")))
            .arg(format!("--service-account-signing-key-file={}", pki("accounts.key")))
            // There is no controller that creates service accounts for Pods.
            .arg("--disable-admission-plugins=ServiceAccount");
        let log = self.dir.join("apiserver.log");
        self.server = Some(Background::logged(&mut server, &log));
        eventually("an API server that is ready", READY, || {
            self.kubectl(&["get", "--raw", "/readyz"]).map_err(|error| {
                let log = fs::read_to_string(&log).unwrap_or_default();
                format!("{error}\n{}", &log[log.len().saturating_sub(2000)..])
            })
        });
    }

    /// Runs kubectl with an administrator's permissions. Returns its output.
    /// Fails if kubectl does.
    pub fn kubectl(&self, arguments: &[&str]) -> Result<String, String> {
        let mut kubectl = command(self.namespace.as_deref(), "kubectl");
        kubectl.arg("--kubeconfig").arg(self.kubeconfig("admin"));
        kubectl.arg("--cache-dir").arg(self.dir.join("cache")).args(arguments);
        run(&mut kubectl, "").map_err(|error| format!("{error:#}"))
    }

    /// Writes a kubeconfig whose token is in a separate file, as in a Pod. Returns its path. The API server knows the
    /// users `admin` and `weft`, which is [`ACCOUNT`].
    pub fn kubeconfig(&self, user: &str) -> PathBuf {
        let (path, token) =
            (self.dir.join(format!("{user}.kubeconfig")), self.dir.join(format!("{user}.token")));
        // Somebody may be reading the files.
        if path.exists() {
            return path;
        }
        let config = json!({
            "apiVersion": "v1", "kind": "Config", "current-context": "test",
            "clusters": [{ "name": "test", "cluster": {
                "server": format!("https://{}:{}", self.address, self.port),
                "certificate-authority": self.dir.join("ca.crt"),
            } }],
            "users": [{ "name": "test", "user": { "tokenFile": token } }],
            "contexts": [{ "name": "test", "context": { "cluster": "test", "user": "test" } }],
        });
        write(&token, &format!("{user}-token"));
        write(&path, &config.to_string());
        path
    }
}

/// Returns a command that runs one of the installed programs. Panics if it is missing.
fn command(namespace: Option<&str>, name: &str) -> Command {
    let program =
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../target/apiserver").join(name);
    assert!(
        program.exists(),
        "target/apiserver/{name} is missing: run scripts/test --only apiserver"
    );
    match namespace {
        Some(namespace) => inside(namespace, program),
        None => Command::new(program),
    }
}

/// Returns a free port, and a socket that keeps the kernel from giving it to others. A server can still listen there.
fn reserve_port() -> (u16, Socket) {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None).expect("a socket can be created");
    socket.set_reuse_address(true).expect("the option exists");
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, 0)).into()).expect("a port is free");
    let address = socket.local_addr().ok().and_then(|address| address.as_socket());
    (address.expect("the socket is bound").port(), socket)
}

fn write(path: &Path, text: &str) {
    fs::write(path, text).expect("the directory can be written");
}

/// Creates the API server's certificate and the tokens of its users.
fn credentials(dir: &Path, address: &str) {
    let openssl = |arguments: &str| {
        let mut openssl = Command::new("openssl");
        openssl.current_dir(dir).args(arguments.split(' '));
        run(&mut openssl, "").expect("openssl succeeds");
    };
    let san = format!("subjectAltName=IP:{address}\nextendedKeyUsage=serverAuth\n");
    write(&dir.join("san"), &san);
    let new_key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes";
    openssl(&format!("req -x509 -subj /CN=weft-test -days 2 {new_key} -keyout ca.key -out ca.crt"));
    openssl(&format!(
        "req -new -subj /CN=kube-apiserver {new_key} -keyout server.key -out server.csr"
    ));
    openssl(
        "x509 -req -days 2 -CAcreateserial -in server.csr -CA ca.crt -CAkey ca.key -extfile san -out server.crt",
    );
    openssl("genrsa -out accounts.key 2048");
    let tokens = format!(
        "admin-token,admin,admin,system:masters\nweft-token,{ACCOUNT},weft,system:serviceaccounts\n"
    );
    write(&dir.join("tokens.csv"), &tokens);
}
