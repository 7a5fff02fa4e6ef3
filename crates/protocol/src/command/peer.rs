//! The language and version that a peer announces in each command.

/// A peer's implementation language. Unknown numbers are preserved. Java: `LanguageCode`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Language(pub u8);

impl Language {
    /// Sent by Java peers, and by our servers because every old peer recognizes it.
    pub const JAVA: Language = Language(0);
    /// Sent by C++ clients.
    pub const CPP: Language = Language(1);
    /// Any language that has no assigned number.
    pub const OTHER: Language = Language(7);
    /// Sent by our clients.
    pub const RUST: Language = Language(12);

    const NAMES: [&'static str; 14] = [
        "JAVA", "CPP", "DOTNET", "PYTHON", "DELPHI", "ERLANG", "RUBY", "OTHER", "HTTP", "GO", "PHP", "OMS", "RUST",
        "NODE_JS",
    ];

    /// The name in a JSON header; `OTHER` for a number that has none.
    pub fn name(self) -> &'static str {
        Self::NAMES.get(self.0 as usize).copied().unwrap_or("OTHER")
    }

    /// The language with this name, in any case. An unknown name yields `OTHER`, because it must not close the connection.
    pub fn from_name(name: &str) -> Language {
        let exact = Self::NAMES.iter().position(|known| *known == name);
        let found = exact.or_else(|| Self::NAMES.iter().position(|known| known.eq_ignore_ascii_case(name)));
        found.map_or(Language::OTHER, |at| Language(at as u8))
    }
}

/// A peer's release: the ordinal of Java's `MQVersion`. From V4_0_0 on, release x.y.z has the number
/// 213 + 2 × (10 × (10 × (x − 4) + y) + z).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(pub i32);

impl Version {
    /// First release that sends register bodies with filter servers.
    pub const V3_0_11: Version = Version(37);
    /// First release whose consumers accept offset resets from a broker.
    pub const V3_0_7_SNAPSHOT: Version = Version(28);
    /// First release whose consumers respond to admin requests.
    pub const V3_1_8_SNAPSHOT: Version = Version(62);
    /// First release whose `maxReconsumeTimes` in a send is honored.
    pub const V3_4_9: Version = Version(121);
    /// First release that reads only strict JSON in routes.
    pub const V4_9_4: Version = Version::release(4, 9, 4);
    /// First release whose compressed register body carries queue mappings.
    pub const V5_0_0: Version = Version::release(5, 0, 0);
    /// Last release that does not know GO_AWAY.
    pub const V5_3_1: Version = Version::release(5, 3, 1);
    /// The version that RaptorMQ announces.
    pub const CURRENT: Version = Version::release(5, 3, 3);

    /// The number of release `x.y.z`, for 4.0.0 and later.
    pub const fn release(x: i32, y: i32, z: i32) -> Version {
        Version(213 + 2 * (10 * (10 * (x - 4) + y) + z))
    }
}

impl std::fmt::Display for Version {
    /// `V5_3_3`, as Java names its versions, for 4.0.0 and later; the bare number for what is older.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let steps = self.0 - 213;
        if steps < 0 {
            return write!(f, "V{}", self.0);
        }
        if self.0 >= 612 {
            return write!(f, "HIGHER_VERSION");
        }
        let release = steps / 2;
        let suffix = if steps % 2 == 1 { "_SNAPSHOT" } else { "" };
        // A snapshot precedes its release, so its number belongs to the next release.
        let release = release + steps % 2;
        write!(f, "V{}_{}_{}{suffix}", 4 + release / 100, release / 10 % 10, release % 10)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_have_the_numbers_that_java_gives_them() {
        for (name, number) in [("V4_9_4", 401), ("V5_0_0", 413), ("V5_3_1", 475), ("V5_3_3", 479), ("V4_3_2", 277)] {
            assert_eq!(Version(number).to_string(), name);
        }
        assert_eq!(Version::CURRENT, Version(479));
        assert_eq!(Version(478).to_string(), "V5_3_3_SNAPSHOT");
    }

    #[test]
    fn an_unknown_language_is_other() {
        assert_eq!(Language::from_name("GO"), Language(9));
        assert_eq!(Language::from_name("COBOL"), Language::OTHER);
        assert_eq!(Language(200).name(), "OTHER");
    }
}
