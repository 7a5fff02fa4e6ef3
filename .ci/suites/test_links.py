"""Links in Markdown files, and the manual pages that other files mention, point to files and headings that exist."""

import re
import subprocess

import pytest
from runner import ROOT
from runner.linters import LYCHEE

# A path from the repository root. The lookbehind excludes URLs and paths below other directories, but not `../`.
MANUAL_PAGE = re.compile(r"(?<![\w-]/)\bdocs/[\w/-]+\.md(?:#[\w-]+)?")
EXCLUDED = [
    # Its unit tests use invented paths.
    ":!xtask/cli/src/workspace.rs",
]


def git(*arguments: str) -> list[str]:
    return subprocess.check_output(["git", "-c", f"safe.directory={ROOT}", *arguments], cwd=ROOT, text=True).splitlines()


def mentioned_pages() -> str:
    """Returns a Markdown link for each manual page that a tracked text file mentions, such as in a source comment."""
    lines = git("grep", "-Ih", r"docs/.*\.md", "--", ":!*.md", *EXCLUDED)
    pages = sorted({page for line in lines for page in MANUAL_PAGE.findall(line)})
    assert pages, "no source file mentions a manual page"
    return "".join(f"- [{page}]({ROOT.as_uri()}/{page})\n" for page in pages)


@pytest.mark.job(cores=0.1, minutes=0.1, needs=["linters"], level="gate", stage="lint")
def test_links(job):
    """Links in the manual and mentions of its pages resolve."""
    mentions = job.directory / "mentioned-in-source-files.md"
    mentions.write_text(mentioned_pages())
    pages = [ROOT / page for page in git("ls-files", "*.md")]
    job.succeeds(job.start("lychee", LYCHEE.path, "--offline", "--include-fragments", "--no-progress", mentions, *pages))
