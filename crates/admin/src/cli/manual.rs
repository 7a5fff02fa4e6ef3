//! The manual page `mqadmin(1)`, generated from the command declarations.

use std::fmt::Write as _;

use crate::command::{Command, Run};
use crate::commands;
use crate::commons_cli::{Known, Need};

const HEAD: &str = r#".TH MQADMIN 1 "" "RaptorMQ" "User Commands"
.SH NAME
mqadmin \- administer RocketMQ and RaptorMQ clusters
.SH SYNOPSIS
.B mqadmin
.I COMMAND
.RI [ OPTION ...]
.br
.B mqadmin help
.I COMMAND
.br
.B mqadmin completions
.BR bash | zsh | fish
.br
.B mqadmin man
.SH DESCRIPTION
The commands, options and standard output are those of RocketMQ's mqadmin.
.B raptormq admin
is the same program.
.SH COMMON OPTIONS
.TP
.BR \-n " \fIHOST:PORT;HOST:PORT\fR, " \-\-namesrvAddr
Name server addresses. The default is \-Drocketmq.namesrv.addr=, then NAMESRV_ADDR.
.TP
.BR \-h ", " \-\-help
Show the options of the command.
"#;

const FOOT: &str = r#".SH EXIT STATUS
0 on success, and if a query finds nothing. 1 on any failure, and if the command line is invalid.
130 after Ctrl-C, and 143 after SIGTERM.
.SH ENVIRONMENT
.TP
.B NAMESRV_ADDR
The default name server addresses.
.TP
.B NO_COLOR
If set, disables colored output.
.TP
.B ROCKETMQ_HOME
The directory that contains conf/tools.yml. Requests are signed with the accessKey and secretKey in that file.
"#;

/// Returns the manual page in roff format.
pub fn manual() -> String {
    let mut page = HEAD.to_owned();
    let extras = [crate::command::JSON, crate::command::WATCH, crate::command::DRY_RUN];
    page.push_str(".SH ADDITIONAL OPTIONS\n");
    for extra in &extras {
        let value = extra.value.map_or(String::new(), |value| format!(" \\fI{value}\\fR"));
        // Writing to a String cannot fail, here and below.
        let _ = write!(page, ".TP\n\\fB{}\\fR{value}\n{}.\n", escaped(extra.word), escaped(extra.about));
    }
    page.push_str(".SH COMMANDS\n");
    for command in commands::all() {
        append(&mut page, command);
    }
    page.push_str(FOOT);
    page
}

fn append(page: &mut String, command: &Command) {
    let _ = write!(page, ".SS {}\n{}.\n", escaped(command.name), escaped(command.about));
    if let Run::Unsupported(reason) = command.run {
        let _ = writeln!(page, "Not supported: {}.", escaped(reason));
    }
    let ours: Vec<_> = command.kind.extras().iter().map(|extra| format!("\\fB{}\\fR", escaped(extra.word))).collect();
    if !ours.is_empty() {
        let _ = writeln!(page, "Additional options: {}.", ours.join(", "));
    }
    for option in command.known().iter().filter(|option| !matches!(option.key(), "h" | "n")) {
        append_option(page, option);
    }
}

fn append_option(page: &mut String, option: &Known) {
    let value = if option.takes_value { format!(" \\fI{}\\fR", option.value_name) } else { String::new() };
    let long = format!("\\fB\\-\\-{}\\fR", escaped(option.long.trim_end()));
    let names = match option.short.as_str() {
        "" => format!("{long}{value}"),
        short => format!("\\fB\\-{}\\fR{value}, {long}", escaped(short)),
    };
    let need = match option.need {
        Need::Optional => "",
        Need::Required => " Required.",
        Need::OneOf(0) => " One of these is required.",
        Need::OneOf(_) => " One of this second group is also required.",
    };
    let _ = write!(page, ".TP\n{names}\n{}.{need}\n", escaped(&option.about));
}

/// Escapes backslashes, hyphens and a leading control character for roff.
fn escaped(text: &str) -> String {
    let text = text.replace('\\', "\\e").replace('-', "\\-");
    if text.starts_with(['.', '\'']) { format!("\\&{text}") } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_command_and_option_is_on_the_page() {
        let page = manual();
        assert_eq!(page.matches(".SS ").count(), commands::all().count());
        assert!(page.contains(".SS topicRoute\nShow which brokers serve a topic.\n"), "{page}");
        assert!(page.contains(".TP\n\\fB\\-t\\fR \\fIVALUE\\fR, \\fB\\-\\-topic\\fR\nName of the topic. Required.\n"));
        for command in commands::all() {
            let from = page.find(&format!(".SS {}\n", command.name)).unwrap();
            let part = page[from + 1..].split("\n.S").next().unwrap();
            for option in command.known().iter().filter(|option| !matches!(option.key(), "h" | "n")) {
                let long = format!("\\fB\\-\\-{}\\fR", escaped(option.long.trim_end()));
                assert!(part.contains(&long), "{} {long}", command.name);
            }
            for extra in command.kind.extras() {
                assert!(part.contains(&format!("\\fB{}\\fR", escaped(extra.word))), "{}: {}", command.name, extra.word);
            }
        }
        for line in page.lines().filter(|line| line.starts_with('.')) {
            let request = line.split(' ').next().unwrap();
            assert!([".TH", ".SH", ".SS", ".TP", ".B", ".BR", ".I", ".RI", ".br"].contains(&request), "{line}");
        }
    }
}
