//! Generates the manual's matrix of tables, and checks the declarations against each other.

use super::TABLES;
use super::declaration::{Bucket, Declaration, File, Journal, OnDeletion, Polling};

const HEADER: &str = "| Table | File | Journal | Slave request | Bucket | Topic deleted | Group deleted |\n|---|---|---|---|---|---|---|\n";

fn row(table: &Declaration) -> String {
    let file_name = table.file_name();
    let file = match table.file {
        File::With(_, other) => format!("`{file_name}`, {}", with(other)),
        _ => format!("`{file_name}`"),
    };
    let journal = match &table.journal {
        Journal::Rows(rows) if rows.is_handed_over => "yes, handed over".to_owned(),
        Journal::Rows(_) => "yes".to_owned(),
        Journal::LiteQueue => "own queue, handed over".to_owned(),
        Journal::No(reason) => no(reason),
    };
    let polling = match table.polling {
        Polling::Rows => raptormq_protocol::code::RequestCode::GET_TABLE_ROWS.0.to_string(),
        Polling::Request(code, _) | Polling::Task(code, _) => code.0.to_string(),
        Polling::With(other) => with(other),
        Polling::No(reason) => no(reason),
    };
    let bucket = match table.bucket {
        Bucket::Rows | Bucket::File(_) => "yes".to_owned(),
        Bucket::With(other) => with(other),
        Bucket::No(reason) => no(reason),
    };
    let topic = deletion(&table.topic_deleted);
    let group = deletion(&table.group_deleted);

    format!("| `{}` | {file} | {journal} | {polling} | {bucket} | {topic} | {group} |\n", table.name)
}

fn deletion<T: ?Sized>(rule: &OnDeletion<T>) -> String {
    match *rule {
        OnDeletion::Change(text, _) | OnDeletion::Primary(text) => text.to_owned(),
        OnDeletion::With(other) => with(other),
        OnDeletion::Keep(reason) => format!("kept: {reason}"),
        OnDeletion::Unrelated => "–".to_owned(),
    }
}

fn with(other: &str) -> String {
    format!("with `{other}`")
}

fn no(reason: &str) -> String {
    format!("no: {reason}")
}

#[test]
fn the_manual_has_the_current_matrix() {
    let matrix = format!("{HEADER}{}\n", String::from_iter(TABLES.iter().map(row)));
    let manual = include_str!("../../../../docs/internals/formats/metadata.md");
    assert!(manual.contains(&matrix), "replace the matrix in docs/internals/formats/metadata.md with:\n\n{matrix}");
}

#[test]
fn each_declaration_has_what_its_mechanisms_need() {
    for Declaration { name, file, journal, polling, bucket, .. } in TABLES {
        assert_eq!(TABLES.iter().filter(|other| other.name == *name).count(), 1, "{name} is declared twice");
        let needs_rows = matches!(file, File::Rows(_)) || matches!(polling, Polling::Rows);
        assert!(!needs_rows || matches!(journal, Journal::Rows(_)), "{name} has no rows");
        if matches!(bucket, Bucket::Rows) {
            assert!(matches!(file, File::Rows(_)), "{name} has no file of rows");
        }
    }
}
