//! The web console, which an event starts beside the clients and uses through its API.

use std::fs;
use std::io::Write as _;
use std::net::TcpStream;

use anyhow::{Context as _, Result, ensure};
use raptormq_testkit::process::{Launcher, Server};
use serde_json::{Value, json};

use super::oracle::{Kind, Violation};
use super::stage::Stage;
use super::topology::OPERATOR;
use super::{TIMEOUT, until};

const PORT: u16 = 8082;

/// Runs until it is dropped.
pub(super) struct Console {
    _server: Server,
    cookie: String,
}

impl Console {
    /// With a user, it requires an account of the cluster, and that user logs in.
    pub(super) fn start(stage: &Stage, user: Option<(&str, &str)>) -> Result<Console> {
        let home = std::path::absolute("console")?;
        fs::create_dir_all(&home)?;
        let mut command = Launcher::new(&stage.binary, &home).command();
        command.args(["console", "--bind", "127.0.0.1", "--port", &PORT.to_string()]);
        command.args(["-n", &stage.load.name_servers.join(";")]);
        command.arg(format!("--rocketmq.config.accessKey={}", OPERATOR.0));
        command.arg(format!("--rocketmq.config.secretKey={}", OPERATOR.1));
        if user.is_some() {
            command.args(["--login", "--rocketmq.config.authMode=acl"]);
        }
        let mut console = Console { _server: Server::spawn(command, &home)?, cookie: String::new() };
        until("the console starts", || Ok(console.call("GET", "session", "").ok()))?;
        if let Some((user, password)) = user {
            console.cookie = until("a user logs in", || {
                let response = console.post("login", &json!({ "user": user, "password": password }))?;
                Ok(response
                    .lines()
                    .find_map(|line| line.strip_prefix("set-cookie: ")?.split(';').next())
                    .map(Into::into))
            })?;
        }
        Ok(console)
    }

    /// Whether it accepts the session of the user who has logged in.
    pub(super) fn is_logged_in(&self) -> Result<bool> {
        Ok(self.call("GET", "session", "")?.contains(r#""user":""#))
    }

    /// Returns the response with its headers.
    pub(super) fn post(&self, path: &str, body: &Value) -> Result<String> {
        self.call("POST", path, &body.to_string())
    }

    /// Returns the body of a successful response.
    pub(super) fn get_json(&self, path: &str) -> Result<Value> {
        self.call_json("GET", path, "")
    }

    /// Returns the body of a successful response.
    pub(super) fn post_json(&self, path: &str, body: &Value) -> Result<Value> {
        self.call_json("POST", path, &body.to_string())
    }

    fn call_json(&self, method: &str, path: &str, request: &str) -> Result<Value> {
        let response = self.call(method, path, request)?;
        let (head, body) = response.split_once("\r\n\r\n").context("the console's response has no body")?;
        let detail = format!("the console responds to {method} {path} {request} with {body}");
        ensure!(head.starts_with("HTTP/1.1 2"), Violation::new(Kind::Rejected, detail));
        serde_json::from_str(body).context(detail)
    }

    fn call(&self, method: &str, path: &str, body: &str) -> Result<String> {
        let mut stream = TcpStream::connect(("127.0.0.1", PORT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let (cookie, length) = (&self.cookie, body.len());
        let request = format!(
            "{method} /api/v1/{path} HTTP/1.1\r\nHost: 127.0.0.1:{PORT}\r\nConnection: close\r\nX-Xsrf-Token: 1\r\n\
             Cookie: {cookie}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes())?;
        Ok(std::io::read_to_string(stream)?)
    }
}
