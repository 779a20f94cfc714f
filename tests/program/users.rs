//! Users with permissions and limits, over every interface.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use ringway_client::{Batch, Client, Code, Error, Options, TakeOptions, Tls};
use serde_json::Value;
use tempfile::TempDir;

use crate::command::{Finished, Server, run};
use crate::waiting::{found, succeeds, until};

const PATIENCE: Duration = Duration::from_secs(30);
/// Asks for messages as they come.
const ACCEPT: &str = "accept: text/event-stream";

/// A folder with the file of the users.
pub struct Users(TempDir);

impl Users {
    /// Two users: `shop` puts orders, `worker` takes and administers them.
    pub fn make() -> Self {
        let users = Self(tempfile::tempdir().expect("a temporary folder"));
        users.create("shop", &["--put", "orders"]);
        users.create("worker", &["--take", "orders", "--administer", "orders"]);
        users
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().expect("a plain path").to_owned()
    }

    fn token(&self, arguments: &[&str]) -> Finished {
        run(&[&["token"], arguments, &["--users", &self.path("users.toml")]].concat())
    }

    /// Makes a user, and stores its token in a file of its name.
    pub fn create(&self, name: &str, arguments: &[&str]) {
        let token = self.token(&[&["create", name], arguments].concat()).well();
        fs::write(self.path(name), token).expect("written");
    }

    pub fn serve(&self, arguments: &[&str]) -> Server {
        let (users, audit) = (self.path("users.toml"), self.path("audit.json"));
        let own = ["--shards", "2", "--users", &users, "--audit-log", &audit];
        Server::start(&[&own, arguments].concat())
    }

    pub fn options(&self, name: &str) -> Options {
        let token = fs::read_to_string(self.path(name)).expect("a token");
        Options { token: token.trim().to_owned(), ..Options::default() }
    }

    pub fn client(&self, server: &Server, name: &str) -> Client {
        server.client_with(&self.options(name))
    }

    /// The lines of the audit log, once one of them fits.
    pub fn audited(&self, fits: impl Fn(&Value) -> bool) -> Vec<Value> {
        succeeds("the audit log has the line", PATIENCE, || {
            let text = fs::read_to_string(self.path("audit.json")).unwrap_or_default();
            let whole = text.rfind('\n').map_or("", |end| &text[..end]);
            let lines = whole.lines().map(|line| serde_json::from_str(line).expect("JSON"));
            let lines: Vec<Value> = lines.collect();
            if lines.iter().any(&fits) { Ok(lines) } else { Err(text) }
        })
    }
}

/// The reason for a refusal that names a permission.
fn forbidden<T: std::fmt::Debug>(outcome: Result<T, Error>) -> String {
    let error = outcome.expect_err("it must be refused");
    assert_eq!(error.code(), Some(Code::Forbidden), "{error}");
    error.to_string()
}

#[test]
fn each_user_does_what_it_may_and_sees_nothing_else() {
    let users = Users::make();
    users.create("other", &["--administer", "*", "--put", "*", "--operate"]);
    let server = users.serve(&[]);
    let [shop, worker, other] = ["shop", "worker", "other"].map(|name| users.client(&server, name));
    // Names on both shards, so that permissions are also checked where the queue is not.
    for number in 0..8 {
        let name = format!("orders.{number}");
        let queue = worker.declare(&name, None).expect("made");
        other.declare(&format!("secret.{number}"), None).expect("made");
        assert_eq!(shop.declare(&name, None).expect("found"), queue);
        shop.put(queue, &[b"one"]).expect("put");
        let reason = forbidden(shop.take(queue, &TakeOptions::default()));
        assert!(reason.contains("'take'"), "{reason}");
        assert!(forbidden(worker.put(queue, &[b"two"])).contains("'put'"));
        assert!(forbidden(shop.delete(queue)).contains("'administer'"));
        let taken = worker.take(queue, &TakeOptions::default()).expect("taken");
        assert_eq!(taken.messages().count(), 1);
    }
    assert!(forbidden(shop.declare("orders.new", None)).contains("'administer'"));
    assert!(forbidden(shop.open("secret.1")).contains("no permission"));
    let secret = other.open("secret.1").expect("it is there");
    let hidden = shop.put(secret, &[b"one"]).expect_err("its id alone is not enough");
    assert_eq!(hidden.code(), Some(Code::NoSuchQueue));
    assert_eq!(shop.list("").expect("listed").len(), 8);
    assert_eq!(other.list("").expect("listed").len(), 16);
    assert!(shop.list("secret").expect("listed").is_empty());
    // A binding needs the permission for the names, and a publish for the name.
    let queue = worker.open("orders.1").expect("it is there");
    assert!(forbidden(worker.bind(queue, "secret.>")).contains("'administer'"));
    worker.bind(queue, "orders.eu.*").expect("its own names");
    let batch = Batch::of(&["three"]).expect("a batch");
    let published = shop.publish("orders.eu.1", &batch).expect("published");
    assert_eq!(published.matched, 1);
    assert!(forbidden(shop.publish("secret.1", &batch)).contains("'put'"));
}

#[ignore = "needs curl"]
#[test]
fn http_and_grpc_have_the_same_permissions() {
    let users = Users::make();
    let server = users.serve(&[]);
    users.client(&server, "worker").declare("orders", None).expect("made");
    let ask = |user: &str, method: &str, path: &str| {
        let token = users.options(user).token;
        let mut command = Command::new("curl");
        command.args([
            "-s",
            "-m",
            "30",
            "-X",
            method,
            "-H",
            &format!("authorization: Bearer {token}"),
        ]);
        command.arg(format!("http://{}/v1/queues{path}", server.address));
        Finished::new(command.output().expect("curl is there")).well()
    };
    assert!(ask("shop", "POST", "/orders/messages").contains("first_sequence"));
    let refused = ask("shop", "POST", "/orders/take");
    assert!(refused.contains("\"status\":403") && refused.contains("'take'"), "{refused}");
    assert!(ask("worker", "POST", "/orders/take").contains("messages"));
    assert!(ask("shop", "PUT", "/other").contains("\"status\":403"));
    // One connection can carry the requests of several users, as behind a proxy.
    let header = |user: &str| format!("authorization: Bearer {}", users.options(user).token);
    let url = format!("http://{}/v1/queues/orders/take", server.address);
    let mut command = Command::new("curl");
    command.args(["-s", "-m", "30", "-X", "POST", "-H", &header("worker"), &url, "--next"]);
    command.args(["-s", "-m", "30", "-X", "POST", "-H", &header("shop"), &url]);
    let both = Finished::new(command.output().expect("curl is there")).well();
    assert_eq!(both.matches("\"status\":403").count(), 1, "{both}");
}

#[test]
fn an_operator_learns_of_a_broken_file_and_of_an_empty_export() {
    let users = Users::make();
    users.create("operator", &["--operate"]);
    let (server, token) = (users.serve(&[]), users.options("operator").token);
    users.client(&server, "worker").declare("orders", None).expect("made");
    let ask = |command| run(&[command, "--address", &server.address, "--token", &token]);
    assert!(ask("export").stderr.contains("no queue"));

    let warns = || ask("status").stdout.contains("cannot load its changed users");
    assert!(!warns());
    let text = fs::read_to_string(users.path("users.toml")).expect("read");
    fs::write(users.path("users.toml"), format!("{text}[shop\n")).expect("written");
    until("the status warns", warns);
    fs::write(users.path("users.toml"), text).expect("written");
    until("the warning ends", || !warns());
}

#[test]
fn a_rotation_ends_no_connection_until_the_earlier_token_is_revoked() {
    let users = Users::make();
    let mut server = users.serve(&[]);
    let (shop, earlier) = (users.client(&server, "shop"), users.client(&server, "worker"));
    let token_file = Some(users.path("worker").into());
    let following = server.client_with(&Options { token_file, ..Options::default() });
    let queue = earlier.declare("orders", None).expect("made");
    let mut pushed = earlier.subscribe(queue, &Default::default()).expect("subscribed");
    shop.put(queue, &["one"]).expect("put");
    let running = found("it is delivered", || pushed.next(PATIENCE).expect("connected"));

    fs::write(users.path("worker"), users.token(&["rotate", "worker"]).well()).expect("written");
    server.next_line_with("read again: 2 users");
    assert!(users.token(&["rotate", "worker"]).one_line(1).contains("two tokens"));
    let later = users.client(&server, "worker");
    assert_eq!(earlier.ack(&running, &[running.all()]).expect("its lease lasts").settled, 1);

    users.token(&["revoke", "worker", "--earlier"]).well();
    server.next_line_with("read again: 2 users");
    let refusal = found("the earlier token is refused", || earlier.describe(queue).err());
    assert_eq!(refusal.code(), Some(Code::Unauthorized), "{refusal}");
    later.describe(queue).expect("the new token works");
    until("a client follows its file", || following.describe(queue).is_ok());
    assert!(users.token(&["revoke", "worker", "--earlier"]).one_line(1).contains("no earlier"));
}

#[test]
fn a_revoked_name_with_a_certificate_can_be_created_again() {
    let users = Users::make();
    users.create("client", &["--certificate", "--put", "orders"]);
    users.token(&["revoke", "client"]).well();
    let mut server = users.serve(&[]);
    users.create("client", &["--certificate", "--take", "orders"]);
    server.next_line_with("read again: 3 users");
}

#[test]
fn permissions_hide_the_details_of_a_failure_but_not_the_verdict() {
    let users = Users::make();
    users.create("other", &["--put", "invoices"]);
    let server = users.serve(&[]);
    let worker = users.client(&server, "worker");
    worker.declare("orders", None).expect("made");
    let with = |name: &str, words: &[&str]| {
        run(&[words, &["--address", &server.address, "--token-file", &users.path(name)]].concat())
    };
    with("worker", &["queue", "pause", "orders", "takes"]).well();
    let status = |name| {
        found("it is paused", || {
            Some(with(name, &["status"])).filter(|it| it.stdout.contains("(paused"))
        })
    };
    let hidden = status("other");
    assert!(hidden.code != Some(0) && !hidden.stdout.contains("orders"), "{hidden:?}");

    // The remedy goes to the same server, with the same token.
    let shown = status("worker").stdout;
    let remedy = shown.lines().find_map(|it| it.trim().strip_prefix("ringway queue resume"));
    let remedy = remedy.expect("it has a command").split_whitespace();
    run(&Vec::from_iter(["queue", "resume"].into_iter().chain(remedy))).well();
    until("it runs again", || !with("other", &["status"]).stdout.contains("(paused"));
}

#[test]
fn a_revoked_user_is_gone_within_a_second() {
    let users = Users::make();
    let mut server = users.serve(&[]);
    let (shop, worker) = (users.client(&server, "shop"), users.client(&server, "worker"));
    let queue = worker.declare("orders", None).expect("made");
    let waiting = std::thread::spawn(move || {
        let options = TakeOptions { wait: Duration::from_secs(60), ..TakeOptions::default() };
        worker.take(queue, &options)
    });
    users.token(&["revoke", "worker"]).well();
    server.next_line_with("read again: 1 user");
    let ended = waiting.join().expect("it does not panic").expect_err("its token was revoked");
    assert_eq!(ended.code(), Some(Code::Unauthorized), "{ended}");
    shop.put(queue, &[b"one"]).expect("others stay connected");
    // A broken file changes nothing.
    let text = fs::read_to_string(users.path("users.toml")).expect("read");
    fs::write(users.path("users.toml"), "[shop]\nputs = 1\n").expect("written");
    let line = server.next_line_with("earlier users stay");
    assert!(line.contains("line 2"), "{line}");
    shop.put(queue, &[b"two"]).expect("the user is still there");
    fs::write(users.path("users.toml"), text).expect("written");
    users.create("late", &["--put", "orders", "--expires", "4s"]);
    server.next_line_with("read again: 2 users");
    server.next_line_with("read again: 1 user");
    let late = Client::connect(&server.address, &users.options("late"));
    assert_eq!(late.expect_err("it has expired").code(), Some(Code::Unauthorized));
}

#[test]
fn a_user_with_other_permissions_goes_on() {
    let users = Users::make();
    let mut server = users.serve(&[]);
    let (shop, worker) = (users.client(&server, "shop"), users.client(&server, "worker"));
    let queue = worker.declare("orders", None).expect("made");
    let waiting = std::thread::spawn(move || {
        let options = TakeOptions { wait: Duration::from_secs(30), ..TakeOptions::default() };
        let taken = worker.take(queue, &options).map(|taken| taken.messages().count());
        (taken, worker.put(queue, &[b"two"]))
    });
    let path = users.path("users.toml");
    let text = fs::read_to_string(&path).expect("read");
    let changed = text.replace("take = [\"orders\"]", "take = [\"orders\"]\nput = [\"orders\"]");
    fs::write(&path, changed).expect("written");
    server.next_line_with("read again: 2 users");
    shop.put(queue, &[b"one"]).expect("put");
    let (taken, put) = waiting.join().expect("it does not panic");
    assert_eq!(taken.expect("it has waited on a new connection"), 1);
    put.expect("it may put now");
}

#[ignore = "needs curl"]
#[test]
fn a_stream_over_http_ends_with_its_user() {
    let users = Users::make();
    let server = users.serve(&[]);
    let worker = users.client(&server, "worker");
    let queue = worker.declare("orders", None).expect("made");
    users.client(&server, "shop").put(queue, &[b"one"]).expect("put");
    users.create("reader", &["--take", "orders"]);
    let url = format!("http://{}/v1/queues/orders/messages", server.address);
    let header = format!("authorization: Bearer {}", users.options("reader").token);
    let follow = || {
        Command::new("curl").args(["-sSN", "-m", "60", "-H", &header, "-H", ACCEPT, &url]).output()
    };
    let streamed = std::thread::scope(|scope| {
        let streaming = scope.spawn(|| {
            loop {
                let output = follow().expect("curl is there");
                // The server learns of a new user within a second.
                if String::from_utf8_lossy(&output.stdout).contains("event: ") {
                    return output;
                }
            }
        });
        let leased = || worker.stat_queue(queue).expect("its figures").get(0, "leased");
        until("a message is leased", || leased() > 0);
        users.token(&["revoke", "reader"]).well();
        streaming.join().expect("it does not panic")
    });
    assert_ne!(streamed.status.code(), Some(28), "the stream went on for a minute");
}

#[test]
fn users_have_limits() {
    let users = Users::make();
    let limits = ["--connections", "1", "--messages-per-second", "1000", "--stored-bytes", "2MiB"];
    users.create("small", &[&["--put", "small"], &limits[..]].concat());
    users.create("owner", &["--administer", "small", "--take", "small"]);
    let server = users.serve(&[]);
    let owner = users.client(&server, "owner");
    let queue = owner.declare("small", None).expect("made");
    let small = users.client(&server, "small");
    let second = Client::connect(&server.address, &users.options("small"));
    assert_eq!(second.expect_err("one too many").code(), Some(Code::TooManyConnections));
    small.put(queue, &[&b"one"[..]; 1000]).expect("one large batch passes");
    let fast = small.put(queue, &[b"one"]).expect_err("it has to wait a second");
    assert_eq!(fast.code(), Some(Code::QuotaExceeded), "{fast}");
    let deadline = Instant::now() + PATIENCE;
    let full = loop {
        match small.put(queue, &[&[0; 60_000][..]; 10]) {
            Err(error) if error.to_string().contains("hold as much") => break error,
            _ => std::thread::sleep(Duration::from_millis(5)),
        }
        assert!(Instant::now() < deadline, "the queue grows without a limit");
    };
    assert_eq!(full.code(), Some(Code::QuotaExceeded));
    owner.purge(queue).expect("emptied");
    let left = deadline.saturating_duration_since(Instant::now());
    succeeds("the quota has room again", left, || small.put(queue, &[b"one"]));
}

#[test]
fn a_long_message_counts_against_the_rate_as_a_whole() {
    let users = Users::make();
    users
        .create("slow", &["--put", "films", "--administer", "films", "--bytes-per-second", "1KiB"]);
    let server = users.serve(&[]);
    let slow = users.client(&server, "slow");
    let queue = slow.declare("films", None).expect("made");
    slow.put_long(queue, &ringway_client::NewMessage::new(""), &vec![7; 500_000])
        .expect("it passes");
    let next = slow.put(queue, &[&[7; 1_000][..]]).expect_err("it has to wait for minutes");
    assert_eq!(next.code(), Some(Code::QuotaExceeded));
}

#[test]
fn guesses_are_limited_and_old_tokens_are_harmless() {
    let users = Users::make();
    let server = users.serve(&[]);
    let connect = |token: &str| {
        let options = Options { token: token.to_owned(), ..Options::default() };
        Client::connect(&server.address, &options).map(drop)
    };
    let code = |outcome: Result<(), Error>| outcome.expect_err("it is wrong").code();
    for _ in 0..100 {
        assert_eq!(code(connect("an old token")), Some(Code::Unauthorized));
    }
    connect(&users.options("shop").token).expect("an old token harms nobody else");
    // Each of the two shards counts for itself.
    let mut guesses = (0..100).map(|guess| code(connect(&format!("guess {guess}"))));
    assert!(guesses.any(|code| code == Some(Code::TooManyConnections)));
}

#[test]
fn the_audit_log_tells_who_did_what() {
    let users = Users::make();
    let server = users.serve(&[]);
    let worker = users.client(&server, "worker");
    let queue = worker.declare("orders", None).expect("made");
    forbidden(worker.put(queue, &[b"one"]));
    worker.purge(queue).expect("emptied");
    let wrong = Options { token: "a secret".to_owned(), ..Options::default() };
    Client::connect(&server.address, &wrong).expect_err("the token is wrong");
    let lines = users.audited(|line| line["event"] == "login-refused");
    let told = |event: &str, request: &str| {
        lines.iter().any(|line| {
            line["event"] == event
                && line["request"] == request
                && line["user"] == "worker"
                && line["queue"] == "orders"
                && line["address"] == "127.0.0.1"
        })
    };
    assert!(told("request", "declare") && told("request", "purge"), "{lines:?}");
    assert!(told("refused", "put"), "{lines:?}");
    // The file can be moved away.
    fs::rename(users.path("audit.json"), users.path("old.json")).expect("renamed");
    worker.purge(queue).expect("emptied");
    users.audited(|line| line["request"] == "purge");
    let (old, token) = (fs::read_to_string(users.path("old.json")), users.options("worker").token);
    let old = old.expect("it is there");
    assert!(!old.contains("a secret") && !old.contains(&token), "{old}");
}

#[test]
fn workflows_need_permissions_for_their_queue_and_those_of_their_steps() {
    let users = Users::make();
    users.create("planner", &["--put", "orders", "--take", "orders", "--administer", "orders"]);
    let server = users.serve(&[]);
    let client = |name: &str| users.client(&server, name);
    let (planner, shop, worker) = (client("planner"), client("shop"), client("worker"));
    let definition = |queue: &str| format!("[pack]\nqueue = '{queue}'\n");
    forbidden(planner.workflow("orders").define(&definition("mails")));
    planner.workflow("orders").define(&definition("orders/pack")).expect("defined");
    shop.workflow("orders").start("4711", b"").expect("started");
    forbidden(shop.workflow("orders").state("4711"));
    forbidden(worker.workflow("orders").cancel("4711"));
    assert_eq!(worker.workflow("orders").state("4711").expect("shown").id, "4711");
    planner.workflow("orders").cancel("4711").expect("cancelled");
    let lines = users.audited(|line| line["event"] == "refused" && line["user"] == "worker");
    let told = |user: &str| {
        let of_user = |line: &&Value| {
            line["request"] == "workflow" && line["user"] == user && line["queue"] == "orders.flow"
        };
        lines.iter().filter(of_user).count()
    };
    // What the shop starts is as frequent as what it puts.
    assert_eq!((told("worker"), told("shop")), (1, 1), "{lines:?}");
    assert!(told("planner") >= 2, "{lines:?}");
}

#[ignore = "needs curl"]
#[test]
fn a_certificate_identifies_a_user() {
    let users = Users::make();
    run(&["cert", "dev", &users.path("certs")]).well();
    users.token(&["create", "client", "--certificate", "--put", "orders"]).well();
    let file = |name: &str| users.path(&format!("certs/{name}"));
    let (ca, cert, key) = (file("ca.pem"), file("server.pem"), file("server-key.pem"));
    let server = users.serve(&["--cert", &cert, "--key", &key, "--client-ca", &ca]);
    let tls = Tls {
        ca: Some(PathBuf::from(&ca)),
        cert: Some(PathBuf::from(file("client.pem"))),
        key: Some(PathBuf::from(file("client-key.pem"))),
        name: None,
    };
    let client = server.client_with(&Options { tls: Some(tls.clone()), ..Options::default() });
    assert!(forbidden(client.open("other")).contains("no permission"));
    assert_eq!(client.open("orders").expect_err("not made").code(), Some(Code::NoSuchQueue));
    let worker = server.client_with(&Options { tls: Some(tls), ..users.options("worker") });
    worker.declare("orders", None).expect("a token comes first");
    let mut curl = Command::new("curl");
    curl.args(["-sS", "-m", "30", "--cacert", &ca, "--cert", &file("client.pem"), "-d", "one"]);
    curl.args(["--key", &file("client-key.pem")]);
    curl.arg(format!("https://{}/v1/queues/orders/messages", server.address));
    let put = Finished::new(curl.output().expect("curl is there")).well();
    assert!(put.contains("first_sequence"), "{put}");
    users.token(&["revoke", "client"]).well();
    let stranger = found("the token is refused", || {
        client.open("orders").err().filter(|error| error.code() == Some(Code::Unauthorized))
    });
    assert!(!stranger.to_string().is_empty());
}

#[test]
fn the_file_of_the_users_keeps_what_people_wrote() {
    let users = Users::make();
    let path = users.path("users.toml");
    let text = fs::read_to_string(&path).expect("read");
    fs::write(&path, format!("# Shops of Berlin\n{text}\n# the end\n")).expect("written");
    users.create("third", &["--put", "*", "--bytes-per-second", "10MiB"]);
    users.token(&["revoke", "worker"]).well();
    let text = fs::read_to_string(&path).expect("read");
    assert!(text.starts_with("# Shops of Berlin\n[shop]") && text.contains("# the end"), "{text}");
    assert!(!text.contains("worker"), "{text}");
    assert_eq!(users.token(&["ls"]).well().lines().count(), 2);
    assert!(users.token(&["create", "third"]).one_line(1).contains("there is a user 'third'"));
    assert!(users.token(&["revoke", "worker"]).one_line(1).contains("no user 'worker'"));
    assert!(users.token(&["create", "a", "--put", "x.*"]).one_line(2).contains("'x.*'"));
    let json: Value = serde_json::from_str(&users.token(&["ls", "--json"]).well()).expect("JSON");
    assert_eq!(json["users"][1]["name"], "third");
    assert!(json["users"][1].get("token").is_none());
}
