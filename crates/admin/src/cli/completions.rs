//! Shell completion scripts for `mqadmin`, generated from the command declarations.
//!
//! They are not generated with `clap_complete`, because clap cannot declare a short option of several letters, such as
//! `-qn`. The other commands of `raptormq` are left to the shell function `_raptormq`, if that is defined.

use std::fmt::Write as _;

use crate::command::{Command, Extra, PATH};
use crate::commands;
use crate::commons_cli::Known;

/// A shell for which a completion script for `mqadmin` and `raptormq admin` is available.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Shell {
    /// bash.
    Bash,
    /// zsh.
    Zsh,
    /// fish.
    Fish,
}

impl Shell {
    /// All supported shells, with their names.
    pub const ALL: [(&'static str, Shell); 3] = [("bash", Shell::Bash), ("zsh", Shell::Zsh), ("fish", Shell::Fish)];

    /// Finds a shell by name.
    pub fn find(name: &str) -> Option<Shell> {
        Shell::ALL.into_iter().find(|(known, _)| *known == name).map(|(_, shell)| shell)
    }
}

/// Returns the completion script for a shell.
pub fn completions(shell: Shell) -> String {
    match shell {
        Shell::Bash => bash(),
        Shell::Zsh => zsh(),
        Shell::Fish => fish(),
    }
}

/// Subcommands that are not in the command table.
const BUILT_INS: [(&str, &str); 3] = [
    ("help", "Show the options of a command"),
    ("completions", "Print a shell completion script"),
    ("man", "Print the manual page"),
];

/// An option in the form that the completion scripts need.
struct ShellOption {
    /// Without the dash; empty when there is none.
    short: String,
    /// Without the dashes; empty if the name would need quoting.
    long: String,
    /// The placeholder for its value, if it takes one.
    value: Option<&'static str>,
    about: String,
}

impl ShellOption {
    fn of(option: Known) -> ShellOption {
        // Some of RocketMQ's names end in a space, which can be omitted. Others contain spaces.
        let long = option.long.trim_end();
        let long = if long.contains(' ') { String::new() } else { long.to_owned() };
        let value = option.takes_value.then_some(option.value_name);
        ShellOption { short: option.short, long, value, about: option.about }
    }

    fn of_extra(extra: &Extra) -> ShellOption {
        let long = extra.word.trim_start_matches('-').to_owned();
        ShellOption { short: String::new(), long, value: extra.value, about: extra.about.to_owned() }
    }

    /// The option's names, including the dashes.
    fn words(&self) -> impl Iterator<Item = String> {
        let words = [("-", &self.short), ("--", &self.long)];
        words.into_iter().filter(|(_, name)| !name.is_empty()).map(|(dash, name)| format!("{dash}{name}"))
    }
}

fn shell_options(command: &Command) -> Vec<ShellOption> {
    let ours = command.kind.extras().iter().map(ShellOption::of_extra);
    command.known().into_iter().map(ShellOption::of).chain(ours).collect()
}

/// All command names, separated by spaces.
fn names() -> String {
    commands::all().map(|command| command.name).collect::<Vec<_>>().join(" ")
}

/// All shell names, separated by spaces.
fn shells() -> String {
    Shell::ALL.map(|(name, _)| name).join(" ")
}

/// The only option values completed are paths, for which bash falls back to its default completion.
fn bash() -> String {
    let (names, shells, others) = (names(), shells(), BUILT_INS.map(|(name, _)| name).join(" "));
    let mut text = format!(
        r#"# Completion of mqadmin and raptormq admin in bash: source this file.
_mqadmin() {{
    local word=${{COMP_WORDS[COMP_CWORD]}} before=${{COMP_WORDS[COMP_CWORD - 1]}} at=1 options= paths= values=
    COMPREPLY=()
    if [ "${{COMP_WORDS[0]##*/}}" = raptormq ]; then
        if [ "$COMP_CWORD" -eq 1 ] || [ "${{COMP_WORDS[1]}}" != admin ]; then
            if declare -F _raptormq > /dev/null; then _raptormq "$@"; fi
            return
        fi
        at=2
    fi
    if [ "$COMP_CWORD" -eq "$at" ]; then
        COMPREPLY=($(compgen -W "{others} {names}" -- "$word"))
        return
    fi
    case ${{COMP_WORDS[at]}} in
        help) options="{names}" ;;
        completions) options="{shells}" ;;
"#
    );
    for command in commands::all() {
        let shell_options = shell_options(command);
        let words = |is_wanted: fn(&ShellOption) -> bool| {
            shell_options
                .iter()
                .filter(|choice| is_wanted(choice))
                .flat_map(ShellOption::words)
                .collect::<Vec<_>>()
                .join(" ")
        };
        let (options, paths) = (words(|_| true), words(|choice| choice.value == Some(PATH)));
        let values = words(|choice| choice.value.is_some_and(|value| value != PATH));
        // Writing to a String cannot fail, here and below.
        let _ = writeln!(text, "        {})\n            options=\"{options}\"", command.name);
        let _ = writeln!(text, "            paths=\"{paths}\" values=\"{values}\" ;;");
    }
    text.push_str(
        r#"    esac
    case " $paths " in *" $before "*) return ;; esac
    case " $values " in *" $before "*) compopt +o default 2> /dev/null; return ;; esac
    COMPREPLY=($(compgen -W "$options" -- "$word"))
}
complete -o default -F _mqadmin mqadmin raptormq
"#,
    );
    text
}

fn zsh() -> String {
    let mut text = String::from(
        "#compdef mqadmin raptormq\n# Completion of mqadmin and raptormq admin in zsh: install this file as _mqadmin in a directory \
         of $fpath, or source it.\n_mqadmin() {\n    local -a names others\n    others=(\n",
    );
    for (name, about) in BUILT_INS {
        let _ = writeln!(text, "        '{name}:{about}'");
    }
    text.push_str("    )\n    names=(\n");
    for command in commands::all() {
        let _ = writeln!(text, "        '{}:{}'", command.name, quoted(command.about));
    }
    let _ = write!(
        text,
        r#"    )
    if [[ ${{words[1]:t}} = raptormq ]]; then
        if (( CURRENT == 2 )) || [[ $words[2] != admin ]]; then
            if (( $+functions[_raptormq] )); then _raptormq "$@"; else _default; fi
            return
        fi
        shift words
        (( CURRENT-- ))
    fi
    if (( CURRENT == 2 )); then
        _describe command names -- others
        return
    fi
    local name=$words[2]
    shift words
    (( CURRENT-- ))
    case $name in
        help) (( CURRENT == 2 )) && _describe command names ;;
        completions) (( CURRENT == 2 )) && compadd {} ;;
"#,
        shells()
    );
    for command in commands::all() {
        let _ = write!(text, "        {}) _arguments", command.name);
        for choice in shell_options(command) {
            let about = quoted(&choice.about).replace('\\', "\\\\").replace('[', "\\[").replace(']', "\\]");
            let value = match choice.value {
                Some(PATH) => format!(":{PATH}:_files"),
                // Offer no candidates, but show the placeholder.
                Some(value) => format!(":{value}: "),
                None => String::new(),
            };
            let words: Vec<String> = choice.words().collect();
            for word in &words {
                let _ = write!(text, " \\\n            '({}){word}[{about}]{value}'", words.join(" "));
            }
        }
        text.push_str(" ;;\n");
    }
    text.push_str(
        r#"    esac
}
compdef _mqadmin mqadmin raptormq
if [ "$funcstack[1]" = _mqadmin ]; then
    _mqadmin "$@"
fi
"#,
    );
    text
}

fn fish() -> String {
    let mut text = String::from(
        r#"# Completion of mqadmin and raptormq admin in fish: put this file into ~/.config/fish/completions as mqadmin.fish and
# raptormq.fish.
function __mqadmin_is -d 'Test for one of the given commands or, without arguments, for no command yet'
    set -l words (commandline -opc)
    if string match -qr '(^|/)raptormq$' -- $words[1]
        test "$words[2]" = admin; or return 1
        set -e words[1]
    end
    if test (count $argv) -eq 0
        test (count $words) -eq 1
    else
        contains -- "$words[2]" $argv
    end
end
complete -e -c mqadmin
complete -e -c raptormq
"#,
    );
    let all = "complete -c mqadmin -c raptormq";
    for (name, about) in BUILT_INS {
        let _ = writeln!(text, "{all} -f -n __mqadmin_is -a {name} -d '{about}'");
    }
    let _ = writeln!(text, "{all} -f -n '__mqadmin_is completions' -a '{}'", shells());
    for command in commands::all() {
        let (name, about) = (command.name, quoted(command.about));
        let _ = writeln!(text, "{all} -f -n '__mqadmin_is; or __mqadmin_is help' -a {name} -d '{about}'");
        let _ = writeln!(text, "{all} -f -n '__mqadmin_is {name}'");
        for choice in shell_options(command) {
            let _ = write!(text, "{all} -n '__mqadmin_is {name}'");
            if !choice.short.is_empty() {
                // Use fish's old-style option: some short names have several letters, and fish would combine the
                // single-letter ones.
                let _ = write!(text, " -o {}", choice.short);
            }
            if !choice.long.is_empty() {
                let _ = write!(text, " -l {}", choice.long);
            }
            let value = match choice.value {
                Some(PATH) => " -r -F",
                Some(_) => " -x",
                None => "",
            };
            let _ = writeln!(text, "{value} -d '{}'", quoted(&choice.about));
        }
    }
    text
}

/// Makes text safe inside single quotes by replacing apostrophes with typographic ones, which no shell interprets.
fn quoted(text: &str) -> String {
    text.replace('\'', "’")
}

#[cfg(test)]
mod tests {
    use std::process::{Command, Stdio};

    use super::*;

    /// Runs a script, asserts that it succeeds silently on standard error, and returns its output. Returns `None` if
    /// the shell is not installed.
    fn run(shell: &str, options: &[&str], script: &str) -> Option<String> {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join("script");
        std::fs::write(&file, script).unwrap();
        let mut command = Command::new(shell);
        let output = command.args(options).arg(&file).env("HOME", home.path()).stdin(Stdio::null()).output();
        let Ok(output) = output else {
            assert!(!std::env::var("CI").is_ok_and(|ci| ci == "true"), "nothing is skipped in CI: install {shell}");
            println!("skipped: {shell} is not installed");
            return None;
        };
        assert!(output.status.success() && output.stderr.is_empty(), "{shell}: {output:?}");
        Some(String::from_utf8(output.stdout).unwrap())
    }

    /// Returns bash's candidates for the last word of a command line.
    fn offered_by_bash(line: &str) -> Vec<String> {
        let words: Vec<String> = line.split(' ').map(|word| format!("'{word}'")).collect();
        let script = format!(
            "{}\nCOMP_WORDS=({})\nCOMP_CWORD=$((${{#COMP_WORDS[@]}} - 1))\n_mqadmin\nprintf '%s\\n' \"${{COMPREPLY[@]}}\"",
            bash(),
            words.join(" ")
        );
        let offered = run("bash", &["--norc"], &script).expect("tests need bash");
        offered.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn bash_completes_commands_and_their_options() {
        assert_eq!(offered_by_bash("mqadmin topicL"), ["topicList"]);
        assert_eq!(offered_by_bash("mqadmin help brokerC"), ["brokerConsumeStats"]);
        assert_eq!(offered_by_bash("mqadmin completions "), ["bash", "zsh", "fish"]);
        assert_eq!(offered_by_bash("raptormq admin haS"), ["haStatus"]);
        assert!(offered_by_bash("raptormq bro").is_empty());
        assert_eq!(
            offered_by_bash("mqadmin deleteTopic -t x --"),
            ["--help", "--namesrvAddr", "--topic", "--clusterName", "--dry-run"]
        );
        assert_eq!(offered_by_bash("/bin/mqadmin printMsg --begin"), ["--beginTimestamp"]);
        // A value is expected here, not an option.
        assert!(offered_by_bash("mqadmin topicRoute -t ").is_empty());
        assert!(offered_by_bash("mqadmin updateTopicList -f ").is_empty());
    }

    /// Returns fish's candidates for each command line.
    fn offered_by_fish(lines: &[&str]) -> Option<Vec<Vec<String>>> {
        let requests: String = lines.iter().map(|line| format!("complete -C '{line}'\necho =\n")).collect();
        let printed = run("fish", &["--no-config"], &format!("{}{requests}", fish()))?;
        let word = |line: &str| line.split('\t').next().unwrap_or_default().to_owned();
        Some(printed.split("=\n").map(|offered| offered.lines().map(word).collect()).collect())
    }

    #[test]
    fn fish_completes_commands_and_their_options() {
        let lines = [
            "mqadmin topicL",
            "mqadmin help brokerC",
            "mqadmin completions z",
            "raptormq admin haS",
            "mqadmin updateStaticTopic -q",
            // `producer` is a command, too.
            "mqadmin topicRoute -t producer --",
            "mqadmin topicRoute -t ",
        ];
        let Some(offered) = offered_by_fish(&lines) else { return };
        let expected: [&[&str]; 7] = [
            &["topicList"],
            &["brokerConsumeStats"],
            &["zsh"],
            &["haStatus"],
            &["-qn"],
            &["--help", "--json", "--list", "--namesrvAddr", "--topic", "--watch"],
            &[],
        ];
        assert_eq!(offered[..lines.len()], expected);
    }

    /// Returns the arguments that the script passes to zsh's completion functions, which are stubbed.
    fn offered_by_zsh(words: &str) -> Option<String> {
        let script = format!(
            "compdef() {{}}\n_arguments() {{ print -rl -- \"$@\" }}\n_describe() {{ print -rl -- $names }}\n\
             _default() {{ print files }}\ncompadd() {{ print -r -- \"$@\" }}\n{}\n\
             words=({words} '')\nCURRENT=$#words\n_mqadmin\n",
            zsh()
        );
        run("zsh", &["-f"], &script)
    }

    #[test]
    fn zsh_completes_commands_and_their_options() {
        let Some(names) = offered_by_zsh("mqadmin") else { return };
        assert!(names.lines().any(|line| line == "topicList:List all topics"), "{names}");
        assert_eq!(names.lines().count(), commands::all().count());
        for same in ["mqadmin help", "/opt/bin/raptormq admin", "raptormq admin help"] {
            assert_eq!(offered_by_zsh(same).unwrap(), names, "{same}");
        }
        assert_eq!(offered_by_zsh("raptormq").unwrap(), "files\n");
        assert_eq!(offered_by_zsh("mqadmin completions").unwrap(), "bash zsh fish\n");
        let options = offered_by_zsh("raptormq admin topicRoute").unwrap();
        assert!(options.contains("\n(-t --topic)-t[Name of the topic]:VALUE: \n"), "{options}");
        assert!(offered_by_zsh("mqadmin exportConfigs").unwrap().contains(":PATH:_files\n"));
    }

    /// Extracts the section of a script that covers one command.
    fn part<'s>(script: &'s str, begin: &str, end: &str) -> &'s str {
        let from = script.find(begin).unwrap_or_else(|| panic!("there is no {begin:?}"));
        let part = &script[from..];
        part.find(end).map_or(part, |to| &part[..to])
    }

    #[test]
    fn every_command_and_every_option_is_in_each_script() {
        let (bash, zsh, fish) = (bash(), zsh(), fish());
        for command in commands::all() {
            let name = command.name;
            let in_bash = part(&bash, &format!("\n        {name})\n            options="), "\n            paths=");
            let in_zsh = part(&zsh, &format!("\n        {name}) _arguments"), ";;");
            let seen = format!("'__mqadmin_is {name}'");
            let in_fish: Vec<&str> = fish.lines().filter(|line| line.contains(&seen)).collect();
            for choice in shell_options(command) {
                for word in choice.words() {
                    assert!(
                        in_bash.contains(&format!("{word} ")) || in_bash.contains(&format!("{word}\"")),
                        "{name} {word}"
                    );
                    assert!(in_zsh.contains(&format!("){word}[")), "{name} {word}");
                    let letters = word.trim_start_matches('-');
                    let forms = ["-o", "-l"].map(|form| format!(" {form} {letters} "));
                    assert!(in_fish.iter().any(|line| forms.iter().any(|form| line.contains(form))), "{name} {word}");
                }
            }
        }
    }

    #[test]
    fn every_shell_can_read_its_script() {
        for (name, shell) in Shell::ALL {
            assert_eq!(Shell::find(name), Some(shell));
            run(name, &["-n"], &completions(shell));
            assert!(completions(shell).contains("topicList"));
        }
    }
}
