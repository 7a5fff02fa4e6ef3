//! The time zone of `deleteWhen`, of logs and of printed times. As for a JVM, it comes from `-Duser.timezone`, `TZ`,
//! or the machine.
//!
//! Every crate uses the system time zone, which follows `TZ`. Safe code cannot set an environment variable in its own
//! process, so the process re-executes itself with `TZ` set.

use jiff::Timestamp;
use jiff::tz::{Offset, TimeZone};

use crate::argv::Invocation;
use crate::machine::restart_with;

/// The system property.
pub(crate) const PROPERTY: &str = "user.timezone";

/// Names the machine's zone on Debian. Older JVMs prefer it to `/etc/localtime`, which every other program uses.
const NAME_FILE: &str = "/etc/timezone";

/// Applies the time zone that a JVM would use, or returns a warning. Must be called before any other work.
pub(crate) fn follow(invocation: &Invocation) -> Result<(), String> {
    let current = std::env::var("TZ").ok();
    let property = invocation.system_properties.get(PROPERTY).filter(|name| !name.is_empty());
    let (source, wanted) = match (property, &current) {
        // After the restart, a script's `-Duser.timezone=$TZ` has the converted value.
        (Some(name), Some(zone)) if name == zone && zone.starts_with("<GMT>") => return Ok(()),
        (Some(name), _) => {
            let expected = "expected a name such as Asia/Shanghai or an offset such as GMT+08:00";
            (format!("-D{PROPERTY}={name}"), variable(name).map(Some).ok_or(expected))
        }
        (None, Some(name)) if name.starts_with("GMT") => (format!("Java's meaning of TZ={name}"), Ok(variable(name))),
        (None, Some(_)) => return Ok(()),
        (None, None) => {
            let Some(name) = name_in_file() else { return Ok(()) };
            (format!("{name} in {NAME_FILE}"), choose_machine_zone(&name, &TimeZone::system()))
        }
    };

    let reason = match wanted {
        Ok(Some(zone)) if current.as_ref() != Some(&zone) => {
            format!("{}; set TZ='{zone}' instead", restart_with("TZ", &zone))
        }
        Ok(_) => return Ok(()),
        Err(reason) => reason.to_owned(),
    };
    Err(format!("{source} is ignored: {reason}"))
}

/// The name in [`NAME_FILE`], unless `/etc/localtime` is a link to that zone.
fn name_in_file() -> Option<String> {
    let text = crate::jvm::read_text(NAME_FILE.as_ref()).ok()?;
    let name = text.lines().next()?.trim();
    let is_linked = std::fs::read_link("/etc/localtime").is_ok_and(|target| target.ends_with(name));
    (!is_linked).then(|| name.to_owned())
}

/// The `TZ` value for a machine on which [`NAME_FILE`] has `name`, or `None` if the `system` zone is right. UTC is the
/// zone of a system that nobody has configured, so only UTC gives way.
fn choose_machine_zone(name: &str, system: &TimeZone) -> Result<Option<String>, &'static str> {
    let Some(value) = variable(name) else { return Ok(None) };
    let Ok(named) = TimeZone::get(&value).or_else(|_| TimeZone::posix(&value)) else { return Ok(None) };

    let now = Timestamp::now();
    if named.to_offset(now) == system.to_offset(now) {
        Ok(None)
    } else if system.to_offset(now) == Offset::UTC && system.following(now).next().is_none() {
        Ok(Some(value))
    } else {
        Err("/etc/localtime has another zone, which applies; set TZ to the zone that you want")
    }
}

/// Converts a Java time zone name to a `TZ` value. Offsets are positive east of Greenwich in Java, and west of it in
/// POSIX. The angle brackets keep the restarted process from converting the value again.
fn variable(name: &str) -> Option<String> {
    let (sign, offset) = match name.split_at_checked(4) {
        Some(("GMT+", offset)) => ('-', offset),
        Some(("GMT-", offset)) => ('+', offset),
        _ => return TimeZone::get(name).ok().map(|_| name.to_owned()),
    };
    let (hours, minutes) = match offset.split_once(':') {
        Some(parts) => parts,
        None if offset.len() > 2 => offset.split_at_checked(offset.len() - 2)?,
        None => (offset, "0"),
    };
    let (hours, minutes): (u8, u8) = (hours.parse().ok()?, minutes.parse().ok()?);
    (hours < 24 && minutes < 60).then(|| format!("<GMT>{sign}{hours}:{minutes:02}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zones_are_known_without_those_of_the_system() {
        assert!(jiff::tz::TimeZoneDatabase::bundled().get("Asia/Shanghai").is_ok());
    }

    #[test]
    fn the_named_zone_replaces_only_utc() {
        let shanghai = TimeZone::get("Asia/Shanghai").unwrap();
        assert_eq!(choose_machine_zone("Asia/Shanghai", &TimeZone::UTC), Ok(Some("Asia/Shanghai".to_owned())));
        assert_eq!(choose_machine_zone("GMT+8", &shanghai), Ok(None));
        assert!(choose_machine_zone("Etc/UTC", &shanghai).is_err());
    }

    #[test]
    fn offsets_change_their_sign() {
        for (name, expected) in
            [("GMT+8", "<GMT>-8:00"), ("GMT+0530", "<GMT>-5:30"), ("GMT-03:30", "<GMT>+3:30"), ("UTC", "UTC")]
        {
            assert_eq!(variable(name).as_deref(), Some(expected));
        }
        assert_eq!(["GMT+", "GMT+25", "Asia/Nowhere"].map(variable), [None, None, None]);
    }
}
