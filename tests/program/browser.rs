//! The web page of the server in a real browser, which is driven by its WebDriver.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use ringway_client::{Attribute, Batch, Code, Outcome, Retry, TakeOptions};
use serde_json::{Value, json};

use crate::command::{Finished, Server, free_address, run};
use crate::flow::start_stuck;
use crate::operating::fail_jobs;
use crate::outcomes::{BROKEN_POOL, ask, reject};
use crate::waiting::succeeds;

const PATIENCE: Duration = Duration::from_secs(60);

/// A window of Chromium, which is closed when this is dropped.
struct Browser {
    driver: Child,
    /// The address of the WebDriver, and of this session there.
    session: String,
}

impl Browser {
    /// Opens a window.
    fn open(url: &str) -> Self {
        // With port 0 the driver picks one that is free for IPv6, and ends if IPv4 uses it.
        let address = free_address();
        let (_, port) = address.rsplit_once(':').expect("a port");
        let mut driver = Command::new("chromedriver");
        driver.arg(format!("--port={port}"));
        driver.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut driver = driver.spawn().expect("chromedriver is installed");
        let output = BufReader::new(driver.stdout.take().expect("stdout is piped"));
        let mut lines = output.lines().map_while(Result::ok).inspect(|line| eprintln!("{line}"));
        assert!(lines.any(|line| line.contains("started successfully")), "chromedriver has ended");
        // The driver writes on, and must not be stopped by a pipe that nothing reads.
        std::thread::spawn(move || lines.for_each(drop));
        let arguments =
            ["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-dev-shm-usage"];
        let wanted = json!({ "goog:chromeOptions": { "args": arguments } });
        let mut browser = Self { driver, session: format!("http://{address}/session") };
        let wanted = json!({ "capabilities": { "alwaysMatch": wanted } });
        let session = browser.ask("", &wanted);
        let id = session["sessionId"].as_str().expect("a session");
        browser.session = format!("{}/{id}", browser.session);
        browser.ask("/url", &json!({ "url": url }));
        browser
    }

    fn ask(&self, path: &str, body: &Value) -> Value {
        let (url, body) = (format!("{}{path}", self.session), body.to_string());
        let mut command = Command::new("curl");
        command.args([
            "-sS",
            "-m",
            "60",
            "-H",
            "content-type: application/json",
            "-d",
            &body,
            &url,
        ]);
        let answer = Finished::new(command.output().expect("curl is there")).well();
        let answer: Value = serde_json::from_str(&answer).expect("JSON");
        assert!(answer["value"]["error"].is_null(), "{answer}");
        answer["value"].clone()
    }

    /// The value of an expression in the page.
    fn value(&self, expression: &str) -> Value {
        let script = format!("return {expression}");
        self.ask("/execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// Waits until an expression is true.
    fn wait(&self, expression: &str) {
        succeeds(expression, PATIENCE, || {
            let holds = self.value(expression) == true;
            if holds { Ok(()) } else { Err(self.value("document.body.innerText")) }
        });
    }

    /// Clicks the first button or link with this text.
    fn click(&self, text: &str) {
        let button = format!(
            "[...($('dialog[open]') ?? document).querySelectorAll('button, a')]\
             .find((it) => it.textContent === '{text}')"
        );
        self.wait(&format!("((it) => (it?.click(), Boolean(it)))({button})"));
    }

    /// Waits until an element has this text.
    fn sees(&self, selector: &str, text: &str) {
        self.wait(&format!("$('{selector}')?.textContent.includes({})", json!(text)));
    }

    /// Waits until no value is missing, and no cell or card is cut off, on a phone and on a laptop.
    fn fits(&self) {
        self.wait("!/null|undefined|NaN/.test(document.body.innerText)");
        for width in [390, 1366] {
            // A window cannot be as narrow as a phone.
            let params =
                json!({ "width": width, "height": 900, "deviceScaleFactor": 1, "mobile": false });
            let command = json!({ "cmd": "Emulation.setDeviceMetricsOverride", "params": params });
            self.ask("/goog/cdp/execute", &command);
            self.wait(&format!("innerWidth === {width}"));
            self.wait(
                "[...document.querySelectorAll('html, .wide:not(#graph), dialog')]\
                 .every((it) => it.scrollWidth <= it.clientWidth + 1)",
            );
        }
    }

    /// Writes into the field that has the focus, and presses Enter.
    fn write(&self, text: &str) {
        let field = self.value("document.activeElement");
        let id = field.as_object().and_then(|it| it.values().next()).and_then(Value::as_str);
        let path = format!("/element/{}/value", id.expect("a field has the focus"));
        self.ask(&path, &json!({ "text": format!("{text}\u{e007}") }));
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let mut command = Command::new("curl");
        command.args(["-s", "-m", "10", "-X", "DELETE", &self.session]);
        // The browser may have ended by itself.
        let _ = command.output();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_looks_into_queues_and_empties_them() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let orders = client.declare("orders/eu", None).expect("made");
    client.put(orders, &["<b>first</b>", "second"]).expect("put");
    let failed = client.take(orders, &TakeOptions { messages_max: 1, ..TakeOptions::default() });
    let failed = failed.expect("taken");
    client.nack_with(&failed, &[failed.all()], Retry::Never).expect("it becomes a dead letter");
    let browser = Browser::open(&format!("http://{}/", server.address));

    browser.sees("#state", "orders/eu has 1 dead letter");
    browser.wait("document.querySelector('#attention').textContent.includes('rejected')");
    browser.fits();
    browser.click("orders/eu");
    browser.wait("document.querySelector('#messages')?.textContent.includes('second')");
    browser.click("Return dead letters");
    browser.sees("#actions", "Run all dead letters again?");
    assert_eq!(client.stat_queue(orders).expect("its figures").get(0, "ready"), 1);
    browser.click("Yes");
    browser.wait("document.querySelector('#messages')?.textContent.includes('<b>first</b>')");
    browser.click("Pause puts");
    browser.wait("document.querySelector('#actions').textContent.includes('Resume puts')");
    let paused = client.put(orders, &["third"]).expect_err("puts are paused");
    assert_eq!(paused.code(), Some(Code::Paused));

    browser.click("Empty …");
    browser.write("orders");
    browser.wait("document.querySelector('#outcome').textContent.includes('nothing was done')");
    let ready = || client.stat_queue(orders).expect("its figures").get(0, "ready");
    assert_eq!(ready(), 2);
    browser.value("document.activeElement.value = ''");
    browser.write("orders/eu");
    browser.wait("document.querySelector('#outcome').textContent === '2 messages dropped.'");
    assert_eq!(ready(), 0);
}

#[ignore = "needs Chromium"]
#[test]
fn connections_that_a_browser_has_opened_in_advance_fail_no_request() {
    let server = Server::start(&["--shards", "1", "--greeting-timeout", "5s"]);
    let browser = Browser::open(&format!("http://{}/healthz", server.address));
    // Long enough for a busy browser to use the new connections that it opens afterwards.
    std::thread::sleep(Duration::from_secs(6));
    let ask = "fetch('/healthz?' + n).then((it) => it.status, (error) => error.message)";
    let statuses = browser.value(&format!("Promise.all([1, 2, 3, 4, 5, 6].map((n) => {ask}))"));
    assert_eq!(statuses, json!([200, 200, 200, 200, 200, 200]));
}

#[ignore = "needs Chromium"]
#[test]
fn the_page_shows_workflows_and_which_are_stuck() {
    let server = Server::start(&["--shards", "2"]);
    start_stuck(&server.client(), "<b>4711</b>");
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.wait("document.querySelector('#stuck').innerText.includes('<b>4711</b>')");
    browser.fits();
}

#[ignore = "needs Chromium"]
#[test]
fn the_page_shows_errors_and_tracebacks_as_text_and_marks_failing_pools() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let flow = client.workflow("order");
    let jobs = client.declare("jobs", None).expect("made");
    flow.define("[work]\nqueue = 'jobs'\n").expect("defined");
    let (payload, traceback) = ("[123456789012345678901234567890, 0.10]", "<i>€</i>\n".repeat(150));
    for id in ["first", "second"] {
        flow.start(id, payload.as_bytes()).expect("started");
        reject(&client, "jobs", "<b>no card</b>", &traceback);
    }
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.wait("document.querySelector('#attention').textContent.includes('<b>no card</b>')");
    browser.wait("/second.*<b>no card/.test(document.querySelector('#stuck').textContent)");
    let deadline = Instant::now() + PATIENCE;
    let is_marked = "document.querySelector('#attention').textContent.includes('cannot start')";
    while browser.value(is_marked) != true {
        assert!(Instant::now() < deadline, "the pool is not marked");
        client.report(jobs, BROKEN_POOL).expect("reported");
        std::thread::sleep(Duration::from_millis(200));
    }
    assert_eq!(browser.value("document.body.innerText.includes('ringway-workers')"), false);
    browser.click("jobs.dead");
    browser
        .wait(&format!("document.querySelector('#messages')?.textContent.includes('{payload}')"));
    assert_eq!(browser.value("document.querySelector('.traceback').textContent"), traceback);

    let text = "grün\u{202e}\u{2066}\u{61c}\u{2028}\u{1b}\u{9b}\r.\n\t.";
    flow.start("third", text.as_bytes()).expect("started");
    reject(&client, "jobs", text, text);
    browser.wait("document.querySelector('#stuck').textContent.includes('third')");
    browser.click("Refresh");
    browser.wait("document.querySelectorAll('.traceback').length === 3");
    let shown = browser.value("document.querySelectorAll('.traceback')[2].textContent");
    assert_eq!(shown, ringway_command::terminal::lines(text));
    let all = browser.value("['#stuck', '#messages'].map((it) => $(it).textContent).join()");
    let all = all.as_str().expect("a text");
    assert_eq!(all, ringway_command::terminal::lines(all));
}

#[ignore = "needs Chromium"]
#[test]
fn a_user_enters_a_token_and_sees_its_own_queues() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let users = folder.path().join("users.toml");
    let users = users.to_str().expect("a plain path");
    let create = |name: &str, allowed: &str| {
        let arguments = ["token", "create", name, allowed, "orders", "--users", users];
        run(&arguments).well().trim().to_owned()
    };
    let (reader, owner) = (create("reader", "--take"), create("owner", "--administer"));
    let server = Server::start(&["--shards", "1", "--users", users]);
    let options = ringway_client::Options { token: owner, ..Default::default() };
    let client = server.client_with(&options);
    client.declare("orders", None).expect("made");
    let browser = Browser::open(&format!("http://{}/#queue=orders", server.address));
    browser.wait("document.activeElement.name === 'token'");
    browser.write("a wrong token");
    browser.wait("document.querySelector('#state').textContent.includes('token')");
    browser.value("document.querySelector('#login').token.focus()");
    browser.write(&reader);
    browser.click("Pause takes");
    browser.wait("document.querySelector('#outcome').textContent.includes(\"'administer'\")");
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_retries_deletes_and_cancels_single_messages() {
    let (server, name) = (Server::start(&["--shards", "2"]), "long".repeat(50));
    let client = server.client();
    let jobs = client.declare(&name, None).expect("made");
    for payload in ["first", "second"] {
        client.put(jobs, &[payload]).expect("put");
        reject(&client, &name, "no card", "");
    }
    let mut later = Batch::default();
    later.push(&[Attribute::DelayMs(3_600_000)], b"later").expect("it fits");
    client.put_batch(jobs, &later).expect("put");
    crate::outcomes::wait_for_ready(&client, &format!("{name}.dead"), 2);
    let browser = Browser::open(&format!("http://{}/#queue={name}.dead", server.address));
    browser.sees("#state", "2 dead letters");
    browser.sees("#messages li", "no cardfirst");
    browser.sees("#figures", "peak 2");
    browser.fits();

    browser.click("Retry");
    browser.sees("#messages li", "no cardsecond");
    let taken = client.take(jobs, &TakeOptions::default()).expect("taken");
    assert!(taken.messages().map(|it| it.record.payload).eq([b"first"]));
    client.ack(&taken, &[taken.all()]).expect("settled");
    ["Delete", "No", "Delete", "Yes"].iter().for_each(|text| browser.click(text));
    browser.sees("#messages", "No message is ready.");
    browser.click("Close");
    browser.wait("location.hash === ''");
    [&name, "scheduled", "Cancel", "Yes"].iter().for_each(|text| browser.click(text));
    browser.sees("#messages", "No message is scheduled.");
    assert_eq!(client.stat_queue(jobs).expect("its figures").get(0, "messages"), 0);
    browser.sees("#state", "Healthy");
    browser.click("Pause takes");
    browser.sees("#state", "are paused");
    browser.fits();
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_retries_signals_and_cancels_an_instance_in_its_graph() {
    let (server, id) = (Server::start(&["--shards", "2"]), "eu/47&11 #ü%");
    let client = server.client();
    let (flow, _) = (client.workflow("order"), client.declare("payments", None).expect("made"));
    let steps = "[charge]\nqueue = 'payments'\n[approve]\nsignal = true\n\
        [ship]\nqueue = 'parcels'\nafter = ['charge', 'approve']\n";
    flow.define(steps).expect("defined");
    flow.start(id, b"books").expect("started");
    reject(&client, "payments", "no card", "");
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.sees("#state", "1 stuck instance");
    browser.click("order");
    browser.sees("#content", id);
    browser.click(id);
    browser.sees("#graph .failed", "charge");
    assert_eq!(browser.value("document.querySelectorAll('#graph path').length"), 2);
    browser.fits();

    browser.click("Retry");
    browser.sees("#graph", "chargerunning");
    browser.value("$('#steps input').focus()");
    browser.write("yes");
    browser.sees("#graph .done", "approve");
    ["Cancel", "Yes"].iter().for_each(|text| browser.click(text));
    browser.sees("#figures", "cancelled");
    browser.sees("#graph", "shipnot started");
    let state = flow.state(id).expect("it is kept");
    let step = |name| state.steps.iter().find(|it| it.name == name).expect("a step");
    assert_eq!((step("charge").attempts, step("approve").result.as_deref()), (2, Some("yes")));
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_finds_a_job_by_its_id_and_acts_on_it() {
    let (server, id) = (Server::start(&["--shards", "2"]), "../<b>47+11</b> &#ü%");
    let client = server.client();
    let jobs = client.declare("shop/jobs", None).expect("made");
    client.declare("other", None).expect("made");
    ask(&server, "POST controls/shop/jobs", &json!({ "track_ms": 3_600_000, "rate": "900/s" }));
    let put = |job| ask(&server, "POST queues/shop/jobs/messages", &job);
    for id in ["earlier", id] {
        put(json!({ "id": id, "payload": format!("books for {id}") }));
        reject(&client, "shop/jobs", "<i>no card</i>", "");
    }
    let browser = Browser::open(&format!("http://{}/#id=missing", server.address));
    browser.sees("#outcome", "Found in 0 of 2 queues.");
    browser.click("Close");
    browser.wait("location.hash === ''");
    browser.value("$('#find input').focus()");
    browser.write(id);
    browser.sees("#job li", "<i>no card</i>");
    browser.sees("#job", &format!("books for {id}"));
    browser.fits();

    browser.click("Retry");
    browser.sees("#figures", "waiting");
    let taken = client.take(jobs, &TakeOptions::default()).expect("taken");
    for (outcome, text) in [(Outcome::Progress(b"half"), "half"), (Outcome::Done(b"paid"), "paid")]
    {
        client.finish(&taken, taken.all(), &outcome).expect("reported");
        browser.click("Refresh");
        browser.sees("#job", text);
    }
    ["Delete", "Yes"].iter().for_each(|text| browser.click(text));
    browser.sees("#outcome", "The job was deleted.");
    put(json!({ "id": "later", "payload": "", "delay_ms": 3_600_000 }));
    browser.click("Its queue");
    browser.sees("#limits", "Rate 900/s");
    browser.value("($('#limits').open = true, $('#limits [name=concurrency]').focus())");
    browser.fits();
    browser.write("3");
    browser.sees("#limits", "Rate 900/s · Concurrency 3");
    ["scheduled", "later"].iter().for_each(|text| browser.click(text));
    browser.sees("#actions", "Run now");
    ["Cancel", "Yes"].iter().for_each(|text| browser.click(text));
    browser.sees("#figures", "cancelled");
}

#[ignore = "needs Chromium"]
#[test]
fn a_refused_schedule_is_in_the_verdict_until_it_is_paused() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    let rule = json!({ "cron": "* * * * * *", "payload": "<b>report</b>" });
    ask(&server, "PUT schedules/jobs?name=often", &rule);
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.sees("#state", "has left out its last run");
    browser.sees("#schedules", "the previous run is not finished");
    browser.click("often");
    browser.sees("#content", "<b>report</b>");
    browser.fits();
    browser.click("Pause");
    browser.sees("#figures", "paused");
    client.purge(jobs).expect("emptied");
    browser.sees("#state", "Healthy");
    browser.click("Run now");
    browser.sees("#outcome", "It has put its message.");
    assert_eq!(client.stat_queue(jobs).expect("its figures").get(0, "ready"), 1);
    browser.click("Resume");
    browser.sees("#actions", "Pause");
    ["Delete", "Yes"].iter().for_each(|text| browser.click(text));
    browser.wait("$('#schedules').hidden");
}

#[ignore = "needs Chromium"]
#[test]
fn charts_show_the_time_before_the_page_was_opened() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let jobs = client.declare("jobs", None).expect("made");
    client.put(jobs, &["x"; 37]).expect("put");
    ask(&server, "POST queues/jobs/take?max=30&ack=true", &Value::Null);
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.wait("$('#queues [title*=\"peak 30/min\"] path') !== null");
    browser.click("jobs");
    browser.sees("#figures", "peak 37/min");
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_lists_jobs_and_sees_the_limit_that_holds_them_back() {
    let server = Server::start(&["--shards", "2"]);
    let client = server.client();
    let jobs = client.declare("shop", None).expect("made");
    ask(&server, "POST controls/shop", &json!({ "track_ms": 3_600_000, "concurrency": 1 }));
    for (id, tenant) in [("declined", "ann"), ("<b>running", "bob"), ("waiting", "bob")] {
        let job = json!({ "id": id, "tenant": tenant, "payload": "" });
        ask(&server, "POST queues/shop/messages", &job);
    }
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.sees("#queues", "shop");
    reject(&client, "shop", "no card", "");
    let long = TakeOptions { lease: PATIENCE * 5, messages_max: 1, ..TakeOptions::default() };
    let _running = client.take(jobs, &long).expect("taken");
    browser.sees("#queues", "held back by the limit: concurrency");
    browser.click("failing");
    browser.sees("#failures", "no card");

    ["Close", "shop", "Its jobs"].iter().for_each(|text| browser.click(text));
    let shows = |ids: &[&str]| {
        let shown = "[...document.querySelectorAll('#jobs a')].map((it) => it.textContent).join()";
        browser.wait(&format!("{shown} === {}", json!(ids.join(","))));
    };
    shows(&["<b>running", "waiting", "declined"]);
    browser.fits();
    browser.click("dead");
    shows(&["declined"]);
    browser.sees("#jobs", "no card");
    browser.click("all");
    shows(&["<b>running", "waiting", "declined"]);
    browser.value("$('#actions input').focus()");
    browser.write("bob");
    shows(&["<b>running", "waiting"]);
}

#[ignore = "needs Chromium"]
#[test]
fn no_edge_of_a_workflow_passes_behind_a_step() {
    let server = Server::start(&["--shards", "1"]);
    let flow = server.client().workflow("order");
    let after = ["", "a", "a", "a", "b c", "a e", "a d f", "b g"];
    let steps = ('a'..).zip(after).map(|(name, after)| {
        let after = json!(Vec::from_iter(after.split_whitespace()));
        format!("[{name}]\nsignal = true\nafter = {after}\n")
    });
    flow.define(&String::from_iter(steps)).expect("defined");
    flow.start("1", b"").expect("started");
    let browser = Browser::open(&format!("http://{}/#workflow=order&id=1", server.address));
    browser.wait("document.querySelectorAll('#graph path').length === 12");
    let hidden = "[...document.querySelectorAll('#graph path')].filter((path) => \
        Array.from({ length: path.getTotalLength() }, (_, at) => path.getPointAtLength(at))\
        .some(({ x, y }) => [...document.querySelectorAll('#graph button')].some((it) => \
        x > it.offsetLeft && x < it.offsetLeft + it.offsetWidth && \
        y > it.offsetTop + 1 && y < it.offsetTop + it.offsetHeight - 1))).length";
    assert_eq!(browser.value(hidden), 0);
}

#[ignore = "needs Chromium"]
#[test]
fn an_operator_does_the_daily_tasks_in_a_cluster() {
    let cluster = crate::cluster::Cluster::of(2, &[]);
    let (server, client) = (cluster.server(1), cluster.client());
    let slow = ("<b>mail", "Timeout: <i>late");
    fail_jobs(&client, "shop", &[slow, slow, slow, ("bill", "Declined")]);
    client.declare("other", None).expect("made");
    let browser = Browser::open(&format!("http://{}/", server.address));
    browser.sees("#members", concat!("follower", env!("CARGO_PKG_VERSION")));
    browser.sees("#shards", " %");
    browser.value("$('#search input').focus()");
    browser.write("THE");
    browser.wait("$('#queues tbody').rows.length === 1");
    browser.fits();

    let click = |texts: &[&str]| texts.iter().for_each(|text| browser.click(text));
    click(&["queue shop", "3 jobs"]);
    browser.sees("#letters", "<i>late");
    browser.fits();
    browser.value("$('#letters input').click()");
    click(&["Delete selected", "Yes"]);
    browser.sees("#outcome", "1 job deleted.");
    click(&["Retry", "Yes"]);
    browser.sees("#outcome", "2 jobs retried.");

    let long = TakeOptions { lease: PATIENCE * 5, ..TakeOptions::default() };
    let _held = client.take(client.open("shop").expect("it exists"), &long).expect("taken");
    click(&["Its queue", "Its consumers"]);
    browser.sees("#connections", "holds 1 message");
    browser.fits();
    click(&["Disconnect", "Yes"]);
    browser.sees("#outcome", "It is closed.");

    browser.click("Close");
    browser.wait("location.hash === ''");
    click(&["Definitions", "Export"]);
    browser.wait("$('textarea').value.includes('[queues.shop.options]')");
    browser.value(r#"$('textarea').value = 'queues.other.bindings = ["news.*"]'"#);
    browser.click("Preview changes");
    browser.sees("#changes", "bind other to news.*");
    browser.fits();
    click(&["Apply", "Yes"]);
    browser.sees("#outcome", "1 change made.");
    browser.value("location.hash = 'queue=other'");
    browser.wait("Boolean($('#definition')) && ($('#definition').open = $('#test').open = true)");
    browser.sees("#definition", "bound to: news.*");
    browser.value("$('#test input').focus()");
    browser.write("<b>hello");
    browser.sees("#messages", "<b>hello");
}

#[ignore = "needs Chromium and HAProxy"]
#[test]
fn the_page_works_under_the_sub_path_of_a_proxy() {
    let (server, front) = (Server::start(&["--shards=1"]), free_address());
    server.queue(&["declare", "jobs"]).well();
    let (back, file) = (&server.address, tempfile::NamedTempFile::new().expect("a file"));
    let rules = format!(
        "listen tools\nmode http\nbind {front}\nserver one {back}\n\
        http-request deny unless {{ path_beg /tools/queues }}\n\
        http-request set-header host {back}\n\
        http-request replace-path /tools/queues/?(.*) /\\1\n"
    );
    std::fs::write(&file, rules).expect("written");
    // The proxy ends when this process closes the pipe, also after a failure.
    let mut proxy = Command::new("sh");
    proxy.args(["-c", "haproxy -q -n 100 -f \"$0\" & read _; kill $!"]).arg(file.path());
    let mut proxy = proxy.stdin(Stdio::piped()).spawn().expect("a shell");
    succeeds("the proxy listens", PATIENCE, || std::net::TcpStream::connect(&front));
    let browser = Browser::open(&format!("http://{front}/tools/queues"));
    ["jobs", "Pause takes"].iter().for_each(|text| browser.click(text));
    browser.sees("#state", "Takes of jobs are paused.");
    proxy.wait().expect("it ends");
}

#[ignore = "needs chromedriver"]
#[test]
fn the_page_of_a_load_stands_alone_and_shows_names_as_text() {
    let (server, folder) = (Server::start(&["--shards=3"]), tempfile::tempdir().expect("a folder"));
    let [file, page] = ["a.toml", "a.html"].map(|it| folder.path().join(it).display().to_string());
    let name = "</svg><img src=x>&amp;";
    let step = |rate| {
        format!("[[step]]\nname = '{name}'\nrate = {rate}\n[[step.load]]\nname = '{name}'\n")
    };
    std::fs::write(&file, format!("about = '{name}'\n{}{}", step(100), step(200)))
        .expect("written");
    let flags = format!("--scenario={file} --html={page} --duration=1s --at-most=p99=1ns");
    crate::load::load(&server.address, &flags);
    let browser = Browser::open(&format!("file://{page}"));
    let all = |selector| {
        browser.value(&format!(
            "[...document.querySelectorAll('{selector}')].map((it) => it.textContent)"
        ))
    };
    assert_eq!((&all("h1")[0], &all("td")[0]), (&json!("Ringway: failed"), &json!(name)));
    assert_eq!(all("img, script, link, [src], [href]"), json!([]));
    let drawn = "[...document.querySelectorAll('svg')].filter((svg) => [...svg.querySelectorAll(\
        '[stroke-width=\"2\"]')].some((line) => line.getBBox().width > 0)).length";
    assert_eq!((browser.value(drawn), all("meter").as_array().map(Vec::len)), (json!(4), Some(6)));
    browser.fits();
}
