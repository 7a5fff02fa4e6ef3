"""Builds the manual's site, and opens it in Chromium without a network."""

import re

import pytest
from runner import CACHE
from runner.job import Job
from runner.linters import LYCHEE, download
from runner.result import Failure

BUILD = ["docs/site/build.py", f"--tools-dir={CACHE}/manual-tools"]
# Jobs run as root, for which Chromium has no sandbox. The time is virtual, so a slow machine does not use it up.
CHROMIUM = ["chromium", "--headless", "--no-sandbox", "--disable-gpu", "--virtual-time-budget=30000", "--dump-dom"]
SEARCHES = {"tombstone": "operating/compacted-topics.html", "消费位点": "zh-CN/console.html"}


def rendered(job: Job, url: str) -> str:
    """The HTML of a page after its scripts have run."""
    browser = job.run("chromium", *CHROMIUM, f"--user-data-dir={job.directory}/chromium", url)
    assert browser.status == 0, browser.ending()
    return browser.output


@pytest.mark.job(cores=1, minutes=1.5, needs=["linters"], stage="lint")
def test_site(job: Job) -> None:
    """The manual's site has every page in its navigation, and its links, diagrams and search work."""
    download([*BUILD, "--fetch"], job.directory / "tools.out")
    build = job.run("build", *BUILD, f"--target-dir={job.directory}")
    assert build.status == 0 and "WARN" not in build.output, build.ending()

    site = job.directory / "manual"
    pages = sorted(site.rglob("*.html"))
    job.succeeds(job.start("lychee", LYCHEE.path, "--offline", "--include-fragments", "--no-progress", *pages))

    for page in pages:
        expected = page.read_text().count('<code class="language-mermaid"')
        if expected:
            drawn = len(re.findall(r'<svg [^>]*aria-roledescription="(?!error)', rendered(job, page.as_uri())))
            job.check(drawn == expected, Failure(f"{page.relative_to(site)} shows {drawn} of its {expected} diagrams"))

    for query, page in SEARCHES.items():
        results = rendered(job, f"{site.as_uri()}/index.html?search={query}")
        job.check(f"{page}?highlight=" in results, Failure(f"a search for {query} does not find {page}"))
