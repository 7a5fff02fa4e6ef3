//! The cases in the archives of `golden/released`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;
use std::{fmt, fs};

use flate2::read::GzDecoder;

/// Every test needs a part of each archive, so they are decompressed once.
static FIXTURES: LazyLock<Vec<Fixture>> = LazyLock::new(|| {
    let directory = fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../../golden/released")).unwrap();
    let mut fixtures = Vec::new();
    for entry in directory.map(Result::unwrap) {
        if let Some(release) = entry.file_name().to_str().unwrap().strip_suffix(".tar.gz") {
            fixtures.extend(read_archive(release.parse().unwrap(), &entry.path()));
        }
    }
    fixtures.sort_by_key(|fixture| fixture.release);
    fixtures
});

/// One case of one release.
pub(super) struct Fixture {
    /// The number in the archive's name.
    pub(super) release: u32,
    case: String,
    /// Paths are relative to the case's directory.
    pub(super) files: BTreeMap<PathBuf, Vec<u8>>,
}

impl fmt::Display for Fixture {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{} in golden/released/{}.tar.gz", self.case, self.release)
    }
}

/// The case, from the first release that has it and from every later one.
pub(super) fn fixtures(case: &str) -> Vec<&'static Fixture> {
    let found: Vec<_> = FIXTURES.iter().filter(|fixture| fixture.case == case).collect();
    let releases: Vec<_> = found.iter().map(|fixture| fixture.release).collect();
    assert!(!releases.is_empty(), "no release has the case {case}");
    assert_eq!(releases, Vec::from_iter(releases[0]..=FIXTURES.last().unwrap().release), "an archive lacks {case}");
    found
}

/// Like [`fixtures`], for a case whose first release may not be recorded yet.
pub(super) fn fixtures_from(first_release: u32, case: &str) -> Vec<&'static Fixture> {
    if FIXTURES.last().unwrap().release < first_release {
        return Vec::new();
    }

    fixtures(case)
}

fn read_archive(release: u32, path: &Path) -> Vec<Fixture> {
    let mut archive = tar::Archive::new(GzDecoder::new(fs::File::open(path).unwrap()));
    let mut cases = BTreeMap::<String, BTreeMap<_, _>>::new();
    for mut file in archive.entries().unwrap().map(Result::unwrap).filter(|it| it.header().entry_type().is_file()) {
        let mut content = vec![0; file.size().try_into().unwrap()];
        file.read_exact(&mut content).unwrap();
        let name = file.path().unwrap();
        let (case, name) = name.to_str().unwrap().trim_start_matches("./").split_once('/').unwrap();
        cases.entry(case.to_owned()).or_default().insert(PathBuf::from(name), content);
    }
    // The tests would otherwise skip a release that was packed with an enclosing directory.
    assert!(cases.contains_key("stopped"), "{} has no case `stopped` at its top level", path.display());
    cases.into_iter().map(|(case, files)| Fixture { release, case, files }).collect()
}
