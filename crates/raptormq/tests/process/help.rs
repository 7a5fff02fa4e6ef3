//! The help texts, and the completion scripts in real shells.

use std::fs;
use std::path::Path;
use std::process::Command;

use raptormq_testkit::process::{self, Launcher};

use crate::common::run;

#[test]
fn help_prints_the_options_of_every_listed_command() {
    let home = tempfile::tempdir().unwrap();
    let overview = run(home.path(), &["help"]).stdout;
    assert!(overview.contains("\nSend and read messages:\n  send "), "{overview}");

    let names = overview.lines().filter_map(|line| line.strip_prefix("  ")?.split(' ').next());
    let mut requests = Vec::from_iter(names.map(|name| vec![name]));
    assert!(requests.len() > 20, "{overview}");
    requests.extend([vec!["definitions", "diff"], vec!["admin", "topicList"], vec!["mqbroker"]]);

    for request in requests {
        let asked = run(home.path(), &[&["help"], &request[..]].concat());
        let direct = run(home.path(), &[&request[..], &["-h"]].concat());
        assert!(asked.status == Some(0) && asked.stderr.is_empty(), "{request:?}: {asked:?}");
        assert!(asked.stdout == direct.stdout && asked.stdout != overview, "{request:?}: {asked:?}");
    }
    assert_eq!(fs::read_dir(home.path()).unwrap().count(), 0, "no command has run");
}

#[test]
fn each_parser_prints_the_example() {
    let home = tempfile::tempdir().unwrap();
    for command in ["standalone", "console", "admin", "tools", "store dump"] {
        let help = run(home.path(), &Vec::from_iter(command.split(' ').chain(["-h"]))).stdout;
        assert!(help.contains(&format!(":\n  raptormq {command} ")), "{help}");
    }
    assert!(!run(home.path(), &["mqadmin", "-h"]).stdout.contains("Example"));
}

#[test]
fn help_never_runs_a_command_and_suggests_a_name() {
    let home = tempfile::tempdir().unwrap();
    let help = run(home.path(), &["help", "dist", "--", "new"]);
    assert!(help.stdout.contains("--upgrade") && !home.path().join("new").exists(), "{help:?}");

    let unknown = run(home.path(), &["help", "doctr"]);
    assert!(unknown.status == Some(1) && unknown.stderr.contains("did you mean doctor?"), "{unknown:?}");
}

/// Command lines, each with the only completion of its last word.
const COMPLETIONS: [(&str, &str); 9] = [
    ("raptormq defi", "definitions"),
    ("raptormq context rem", "remove"),
    ("raptormq store export-l", "export-lite-topics"),
    ("raptormq recv Orders --cont", "--context"),
    ("raptormq definitions diff --js", "--json"),
    ("raptormq broker --printI", "--printImportantConfig"),
    ("raptormq help repl", "replicas"),
    ("raptormq admin topicLi", "topicList"),
    ("mqadmin topicRoute --to", "--topic"),
];

/// Runs `driver` with the lines of [`COMPLETIONS`] as arguments. It must print the completion of each on one line.
fn check_completions(shell: &str, script_name: &str, driver: &str) {
    if Command::new(shell).arg("--version").output().is_err() {
        assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "nothing is skipped in CI: install {shell}");
        println!("SKIPPED: {shell} is not installed");
        return;
    }

    let directory = tempfile::tempdir().unwrap();
    let home: &Path = directory.path();
    let script = run(home, &["completions", shell]).stdout;
    assert!(run(home, &["mqadmin", "completions", shell]).stdout == script);
    fs::write(home.join(script_name), script).unwrap();
    fs::write(home.join("driver"), driver).unwrap();

    let exit = process::run(Launcher::new(shell, home).command().arg("driver").args(COMPLETIONS.map(|(line, _)| line)));
    assert_eq!(Vec::from_iter(exit.stdout.lines()), COMPLETIONS.map(|(_, word)| word), "{exit:?}");
    assert_eq!(exit.stderr, "");
}

#[test]
fn bash_completes_both_tools() {
    let driver = r#"
        source ./script
        for line in "$@"; do
            COMP_WORDS=($line)
            COMP_CWORD=$((${#COMP_WORDS[@]} - 1))
            function=$(complete -p "${COMP_WORDS[0]}" | sed 's/.*-F \([^ ]*\).*/\1/')
            $function "${COMP_WORDS[0]}" "${COMP_WORDS[COMP_CWORD]}" "${COMP_WORDS[COMP_CWORD - 1]}"
            echo "${COMPREPLY[@]}"
        done"#;
    check_completions("bash", "script", driver);
}

#[test]
fn fish_completes_both_tools() {
    let driver = r#"
        source ./script
        for line in $argv
            echo (complete -C $line | string replace -r '\t.*' '')
        end"#;
    check_completions("fish", "script", driver);
}

/// zsh completes only in its line editor, so the driver types into a second zsh, which loads the file from `$fpath`.
#[test]
fn zsh_completes_both_tools() {
    let driver = r#"
        zmodload zsh/zpty
        zpty editor TERM=dumb zsh -f -i
        zpty -w editor 'fpath=($PWD $fpath); autoload compinit; compinit -u -D; bindkey -e'
        zpty -w editor 'show() { print -r -- "<""<${${(z)BUFFER}[-1]}>"">"; BUFFER= }; zle -N show; bindkey "^T" show'
        zpty -w editor 'print RE""ADY'
        zpty -r editor output '*READY*'
        for line in "$@"; do
            zpty -w -n editor "$line"$'\t\C-t'
            zpty -r editor output '*<<*>>*'
            # zsh adds = to an option that takes a value.
            print -r -- ${${${output##*<<}%%>>*}%=}
        done
        zpty -d editor"#;
    check_completions("zsh", "_mqadmin", driver);
}
