//! How the console is started.

use std::net::TcpListener;

use raptormq_testkit::free_port_offset;
use raptormq_testkit::process::Server;

use crate::common::{raptormq, run, standalone};

/// The response body for a path of the console whose URL ends `line`.
fn get(line: &str, path: &str) -> String {
    let url = format!("{}{path}", line.rsplit(' ').next().unwrap());
    minreq::get(url).with_timeout(120).send().unwrap().as_str().unwrap().to_owned()
}

#[test]
fn the_console_accepts_the_dashboards_ways_to_name_the_cluster() {
    let home = tempfile::tempdir().unwrap();
    let (_cluster, namesrv) = standalone(home.path());
    for (source, text) in [
        ("", "-n@"),
        ("", "-Drocketmq.config.namesrvAddr=@"),
        ("", "--rocketmq.config.namesrvAddr=@"),
        ("NAMESRV_ADDR", "@"),
        ("ROCKETMQ_CONFIG_NAMESRVADDRS", "@"),
        ("JAVA_OPTS", "-Xmx1g -Drocketmq.namesrv.addr=@"),
        (
            "application.properties",
            "\u{feff}rocketmq.config.namesrvAddr=@\r\nrocketmq.config.isVIPChannel=\r\nspring.x=1",
        ),
        ("application.yml", "rocketmq:\n  config:\n    timeoutMillis:\n    namesrvAddrs:\n      - @\n"),
    ] {
        let (directory, text) = (tempfile::tempdir().unwrap(), text.replace('@', &namesrv));
        let mut command = raptormq(directory.path());
        command.args(["console", "--server.port=0", "--rocketmq.config.enableDashBoardCollect=false"]);
        match source {
            "" => _ = command.arg(&text),
            file if file.contains('.') => std::fs::write(directory.path().join(file), &text).unwrap(),
            variable => _ = command.env(variable, &text),
        }
        let console = Server::start(command);
        assert_eq!(get(&console.boot_line, "rocketmq/nsaddr.query"), namesrv, "{source} {text}");
        assert_eq!(console.stop("TERM").status, Some(0));
    }
}

#[test]
fn a_failed_start_of_the_console_gives_advice() {
    let (home, taken) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = taken.local_addr().unwrap();
    for (word, advice) in [
        ("--bind=0.0.0.0", "--login"),
        ("--login", "--add-user"),
        ("--rocketmq.config.loginRequired=perhaps", "expected true or false"),
        ("--tls-cert=none.pem", "none.pem"),
        (&format!("--port={}", address.port()), "--port"),
    ] {
        let ended = run(
            home.path(),
            &["console", "-n", &address.to_string(), "--server.port=0", "--server.address=localhost", word],
        );
        assert!(ended.status == Some(255) && ended.stderr.contains(advice), "{ended:?}");
    }
}

#[test]
fn the_command_that_quickstart_prints_shows_its_messages_even_if_the_port_is_taken() {
    let home = tempfile::tempdir().unwrap();
    let printed = run(home.path(), &["quickstart"]).stdout;
    let words = printed.lines().last().unwrap().split(' ').skip_while(|word| *word != "standalone");
    let (offset, _taken) = std::iter::repeat_with(free_port_offset)
        .find_map(|offset| Some((offset, TcpListener::bind(("127.0.0.1", 8082 + offset)).ok()?)))
        .unwrap();
    let mut command = raptormq(home.path());
    command.args(words).args(["-o", &offset.to_string(), "-Drocketmq.config.timeoutMillis=60000"]);
    let server = Server::start(command);
    server.line_with(&format!("Port {} is in use", 8082 + offset));
    let found = get(&server.line_with("Console: http://127.0.0.1:"), "api/v1/messages/search?topic=TopicTest&limit=1");
    assert!(found.contains("Hello RocketMQ 999") && found.contains("\"total\":1000"), "{found}");
}

#[test]
fn the_file_of_the_console_is_read_like_that_of_a_broker() {
    let (home, silent) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let start = |lines: &str| {
        let text = format!("server.port=\"0\" # any\nrocketmq.config.dataPath=~/data\n{lines}");
        std::fs::write(home.path().join("application.properties"), text).unwrap();
        let mut command = raptormq(home.path());
        command.args(["console", "-n", &silent.local_addr().unwrap().to_string()]);
        command
    };
    let console = Server::start(start("insecure=true"));
    assert!(
        console.boot_line.contains("(--login opens it to others), address http://127.0.0.1:"),
        "{}",
        console.boot_line
    );
    assert!(console.stop("TERM").stderr.contains("insecure (did you mean rocketmq.config.insecure?)"));
    let ended = raptormq_testkit::process::run(&mut start("loginRequired=true\nserver.address=127.0.0.1"));
    let users = home.path().join("data/users.properties").display().to_string();
    assert!(
        ended.stderr.contains("is read as rocketmq.config.loginRequired") && ended.stderr.contains(&users),
        "{ended:?}"
    );
}

#[test]
fn a_file_that_asks_for_a_login_never_starts_an_open_console() {
    let (home, silent) = (tempfile::tempdir().unwrap(), TcpListener::bind("127.0.0.1:0").unwrap());
    let address = silent.local_addr().unwrap().to_string();
    let complete = format!(
        "rocketmq:\n  config:\n    oidc:\n      issuer: http://{address}\n      clientId: console\n      \
         clientSecret: hush-hush\n      redirectUri: http://127.0.0.1/\n      adminGroups: admins\n"
    );
    for (text, advice) in [
        ("rocketmq:\n  config:\n    loginRequired:\u{a0}true\n".to_owned(), "--add-user"),
        (complete.replace("clientSecret", "clientSecrte"), "oidc.clientSecrte: unknown key"),
        (complete.replace("oidc", "odic"), "the keys of single sign-on begin with rocketmq.config.oidc."),
        (complete.replace("rocketmq:\n", ""), "config.oidc.issuer: unknown key"),
        (complete.replace("rocketmq:", "server:"), "server.config.oidc.issuer: unknown key"),
        // An issuer that is not a URL has nothing to do with single sign-on.
        ("rocketmq.tls.issuer: acme\nrocketmq.config.loginRequired: true\n".to_owned(), "--add-user"),
        (complete.replace("Id: console", "Id:"), "also needs rocketmq.config.oidc.clientId"),
        (complete.replace("adminGroups", "scopes"), "adminGroups, operatorGroups or viewerGroups"),
        (complete.replace("issuer: http", "issuer: ftp"), "begins with https://"),
        (complete.replace("1/\n", "1/callback\n"), "the URL at which users open the console"),
        (format!("{complete}      caFile: console.yml\n"), "expected certificates in PEM format"),
    ] {
        std::fs::write(home.path().join("console.yml"), text).unwrap();
        let ended = run(home.path(), &["console", "-c", "console.yml", "-n", &address, "--port=0", "--bind=127.0.0.1"]);
        assert!(ended.status == Some(255) && ended.stderr.contains(advice), "{ended:?}");
        assert!(!format!("{ended:?}").contains("hush"), "{ended:?}");
    }
}

#[test]
fn a_new_password_keeps_the_role_and_the_resources() {
    let home = tempfile::tempdir().unwrap();
    let (password, users) = (home.path().join("password"), home.path().join("users.properties"));
    std::fs::write(&password, "secret\n").unwrap();
    for (flags, is_saved, ending) in [
        (&["--role=operator", "--resources=pay*,billing"][..], true, ",operator,pay*,billing"),
        (&[], true, ",operator,pay*,billing"),
        (&["--role=viewer"], true, ",viewer,pay*,billing"),
        (&["--resources="], false, ",viewer,pay*,billing"),
        (&["--resources=*"], true, ",viewer,*"),
    ] {
        let mut command = raptormq(home.path());
        command.args(["console", "--add-user=ann", "-d"]).arg(home.path()).args(flags);
        let ended = command.stdin(std::fs::File::open(&password).unwrap()).output().unwrap();
        assert_eq!(ended.status.success(), is_saved, "{flags:?}: {ended:?}");
        let text = std::fs::read_to_string(&users).unwrap();
        assert!(text.trim_end().ends_with(ending), "{flags:?}: {text}");
    }
}
