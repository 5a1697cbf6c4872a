"""Tests scripts/release in a temporary repository, with the project's real pages and stand-ins for the long steps."""

import fcntl
import os
import re
import shutil
import subprocess
import tempfile
import unittest
from pathlib import Path

PROJECT = Path(__file__).resolve().parents[3]
OLD = re.search(r'(?m)^version = "(.*)"', (PROJECT / "Cargo.toml").read_text())[1]
NEW = "10.0.0"
FIXTURES = f"router/tests/releases/{NEW}"

# Logs its command, and writes what the real one would. The command in $AT then runs the script in $THEN.
STAND_IN = f"""#!/bin/sh
call=$(echo "${{0##*/}}" "$@")
echo "$call" >>../calls
case $call in
'cargo test'*) [ "$WEFT_WRITE_RELEASE" = 1 ] && mkdir {FIXTURES} && echo $$ >{FIXTURES}/contract.txt || exit ;;
kernels*) echo $$ >docs/dev/kernels.md ;;
bench*) echo $$ >"docs/dev/bench/$1.md" ;;
esac
[ "$call" != "$AT" ] || eval "$THEN"
"""
TOOLS = ["test --only install", "test --only capabilities", "test --only apiserver", "test --only build", "package --arch all --tools"]
WRITE_FIXTURES = "cargo test --locked --workspace --test lab -- contract:: stored_data::"
PACKAGE = f"package --arch all --tag v{NEW}"
SEEDS = ["seeds-simulated", "seeds-hosts", "seeds-compose"]
AFTER_REVIEW = {"date", "lint", "tag", "package", "record"}
SKIP_MOST = [f"--skip={it}" for it in ("advisories", "unretried", "seeds-*", "long", "k*", "bench-*", "review")]


class Checkout:
    """A repository, with the stand-ins for programs and the log of their calls beside it."""

    def __init__(self, original=None):
        self.root = Path(tempfile.mkdtemp(prefix="weft-release."))
        unittest.addModuleCleanup(shutil.rmtree, self.root)
        self.path = self.root / "weft"
        self.environment = {"PATH": f"{self.root}/bin:/usr/bin:/bin", "HOME": str(self.root), "GIT_CONFIG_NOSYSTEM": "1"}
        if original:
            subprocess.run(["cp", "-a", f"{original.root}/.", self.root], check=True)

    def git(self, *arguments):
        return subprocess.check_output(["git", *arguments], cwd=self.path, env=self.environment, text=True).strip()

    def read(self, name):
        return (self.path / name).read_text()

    def write(self, name, text):
        file = Path(os.path.normpath(self.path / name))
        file.parent.mkdir(parents=True, exist_ok=True)
        with file.open("a") as stream:
            stream.write(text)
        if text.startswith("#!"):
            file.chmod(0o755)

    def commit(self, name, text="# more\n"):
        self.write(name, text)
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", name)

    def release(self, *arguments, **environment):
        """Runs the script. The result has the further fields `calls` and `steps`."""
        calls = self.root / "calls"
        calls.write_text("")
        words = [word for argument in arguments for word in argument.split("=")]
        result = subprocess.run([self.path / "scripts/release", *words], env=self.environment | environment,
                                capture_output=True, text=True, timeout=120, check=False)
        result.calls = calls.read_text().splitlines()
        result.steps = re.findall(rf"(?m)^== release {NEW}: (\S+)", result.stdout)
        return result

    def steps(self, state, **environment):
        lines = [line.split() for line in self.release("--status", NEW, **environment).stdout.splitlines()]
        return {step for step, found in lines if found == state}


def setUpModule():
    """Makes a checkout before the release, and one in which it waits for the review."""
    global FRESH, WAITING, FIRST_RUN
    FRESH = Checkout()
    real = ["Cargo.toml", "README.md", "deploy", "scripts/release", "scripts/lib/common.sh", "scripts/lib/release.sh", "scripts/lib/kube/docs.sh"]
    pages = subprocess.check_output(["grep", "-rlF", "--include=*.md", "--exclude-dir=dev", OLD, "docs"], cwd=PROJECT, text=True)
    FRESH.path.mkdir()
    subprocess.run(["cp", "-r", "--parents", *real, *pages.split(), FRESH.path], cwd=PROJECT, check=True)
    for name in ("scripts/test", "scripts/package", "scripts/kernels", "scripts/bench", "../bin/cargo"):
        FRESH.write(name, STAND_IN)
    for name, script in {"id": "echo ${USER_ID:-0}", "rustc": "echo $RUST", "date": "echo ${DAY:-2030-01-02}", "go": "", "micromamba": ""}.items():
        FRESH.write(f"../bin/{name}", f"#!/bin/sh\n{script}\n")
    FRESH.write("../.gitconfig", "[user]\nname = Tester\nemail = tester@example.org\nuseConfigOnly = true\n")
    for name in ("docs/dev/bench/mesh.md", "docs/dev/bench/tcp.md"):
        FRESH.write(name, f"weft-{OLD}\n")
    FRESH.write("scripts/lib/kube/clusters.txt", "# A comment\ndocs|nftables|--three-nodes|docs\nnat|nftables|--nat|check\n")
    FRESH.write("docs/concepts.md", f"Nodes of {OLD} speak CNI version {OLD}.\n")
    FRESH.git("init", "--quiet", "--initial-branch=main", "--template=")
    FRESH.commit("CHANGELOG.md", f"# Changelog\n\n## Unreleased\n\n## {OLD} (2020-01-01)\n")
    FRESH.commit(f"router/tests/releases/{OLD}/commit", FRESH.git("rev-parse", "HEAD"))
    FRESH.git("repack", "-adq")
    WAITING = Checkout(FRESH)
    FIRST_RUN = WAITING.release(NEW)


class Steps(unittest.TestCase):
    def test_steps_run_in_order_and_stop_for_the_review(self):
        self.assertEqual(FIRST_RUN.returncode, 3, FIRST_RUN.stderr)
        self.assertEqual(FIRST_RUN.calls, [
            *TOOLS, "cargo update --quiet --workspace", "cargo update --quiet --workspace --manifest-path fuzz/libfuzzer/Cargo.toml",
            "test --only advisories", WRITE_FIXTURES, "test", "test --only seeds",
            "test --seeds --filter not test(/^runtimes::/)", "test --seeds --filter binary(lab) & test(/^runtimes::/)",
            "test --only long", "test --long --no-seeds --only tests",
            "test --cluster docs", "test --cluster nat", "kernels --update-docs", "bench mesh --update-docs", "bench tcp --update-docs"])
        self.assertEqual(WAITING.steps("open"), AFTER_REVIEW)

    def test_version_changes_in_all_files_that_carry_it(self):
        self.assertIn(f'\nversion = "{NEW}"\n', WAITING.read("Cargo.toml"))
        self.assertIn(f"\nversion: {NEW}\nappVersion: {NEW}\n", WAITING.read("deploy/helm/weft/Chart.yaml"))
        self.assertIn(f"\n## {NEW}\n\n## {OLD} ", WAITING.read("CHANGELOG.md"))
        self.assertNotIn(f"ersion {OLD}", WAITING.read("README.md"))
        self.assertTrue((WAITING.path / "deploy/helm/weft/weft.yaml").is_symlink())
        for name in WAITING.git("grep", "-lF", OLD, "--", "deploy", "README.md", "docs").split():
            text = WAITING.read(name)
            commands = "".join(re.findall(r"(?s)```sh\n.*?```", text)) if name.endswith(".md") else text
            self.assertNotIn(OLD, re.sub(r"#.*", "", commands), name)
        self.assertEqual(WAITING.read("docs/concepts.md"), FRESH.read("docs/concepts.md"))

    def test_second_run_tags_packs_and_records(self):
        checkout = Checkout(WAITING)
        checkout.commit("README.md")
        result = checkout.release(NEW)
        self.assertEqual((result.returncode, result.steps), (0, ["test", "date", "lint", "tag", "package", "record"]), result.stderr)
        self.assertEqual(checkout.git("describe", "--exact-match", "HEAD^"), f"v{NEW}")
        self.assertEqual(checkout.read(f"{FIXTURES}/commit").strip(), checkout.git("rev-parse", "HEAD^"))
        self.assertIn(f"## {NEW} (2030-01-02)", checkout.git("show", f"v{NEW}:CHANGELOG.md"))
        self.assertEqual(checkout.git("status", "--porcelain"), "")
        self.assertIn("not newer", checkout.release(NEW).stderr)

    def test_another_clone_continues(self):
        clone = Checkout(WAITING)
        shutil.rmtree(clone.path)
        subprocess.run(["git", "clone", "--quiet", WAITING.path, clone.path], env=clone.environment, check=True)
        result = clone.release(NEW)
        self.assertEqual((result.returncode, result.steps), (0, ["date", "lint", "tag", "package", "record"]), result.stderr)

    def test_tests_are_built_first_only_for_steps_that_boot_debian(self):
        checkout = Checkout(WAITING)
        checkout.commit("router/src/main.rs")
        result = checkout.release(*(it for it in SKIP_MOST if it != "--skip=k*"), NEW, AT="kernels --update-docs", THEN="exit 1")
        self.assertEqual(result.steps[-1], "kernels")
        self.assertNotIn("test --only build", result.calls)
        self.assertIn("test --only build", checkout.release("--skip=seeds-*", "--skip=bench-*", NEW).calls)

    def test_change_outdates_just_the_steps_that_read_the_file(self):
        benchmarks = {"bench-mesh", "bench-tcp"}
        tests = {"version", "advisories", "fixtures", "test", "unretried", *SEEDS, "long"}
        clusters = {"kube-docs", "kube-nat"}
        everything = tests | benchmarks | clusters | {"kernels"}
        checkout = Checkout(WAITING)
        start = checkout.git("rev-parse", "HEAD")
        for names, steps in (
            ("CHANGELOG.md docs/dev/testing.md .github/workflows/test.yml scripts/release", set()),
            ("docs/install.md", {"test"}),
            ("docs/kubernetes.md", clusters | {"test"}),
            ("scripts/kube-lab scripts/lib/kube/flows.sh", clusters | {"test", "unretried"}),
            ("docs/reference/weft.toml", everything),
            ("router/src/main.rs", everything),
            ("router/tests/lab/mesh.rs", (tests - {"seeds-simulated"}) | benchmarks),
            ("scripts/lib/bench/tcp.py", benchmarks),
            ("scripts/lib/bench/lab.py", benchmarks | {"kernels"}),
        ):
            with self.subTest(names):
                checkout.git("reset", "--quiet", "--hard", start)
                for name in names.split():
                    checkout.commit(name)
                self.assertEqual(checkout.steps("outdated"), steps)
        self.assertEqual(WAITING.steps("outdated", RUST="newer"), everything - {"advisories"})
        self.assertEqual(WAITING.steps("outdated", DAY="2030-01-03"), {"advisories"})

    def test_failed_step_keeps_its_output_aside_and_is_the_first_to_run_again(self):
        checkout = Checkout(WAITING)
        checkout.commit("scripts/lib/bench/tcp.py")
        failed = checkout.release(NEW, AT="bench tcp --update-docs", THEN="echo too slow >docs/dev/bench/dataplane.svg; exit 1")
        self.assertEqual((failed.returncode, failed.steps), (1, ["bench-mesh", "bench-tcp"]))
        self.assertIn("the step bench-tcp has not passed", failed.stderr)
        self.assertIn("+too slow", Path(re.search(r"\S+\.patch", failed.stderr)[0]).read_text())
        self.assertEqual(checkout.release(NEW).steps, ["bench-tcp", "review"])

    def test_corrected_code_gets_new_fixtures_and_the_tag_names_skipped_steps(self):
        checkout = Checkout(WAITING)
        checkout.commit("router/src/main.rs")
        result = checkout.release(NEW, *SKIP_MOST)
        self.assertEqual(result.returncode, 0, result.stderr)
        self.assertNotEqual(checkout.read(f"{FIXTURES}/contract.txt"), WAITING.read(f"{FIXTURES}/contract.txt"))
        self.assertNotIn("test --only seeds", result.calls)
        self.assertIn(f"left out: advisories {' '.join(SEEDS)} long unretried kube-docs kube-nat kernels bench-mesh bench-tcp",
                      checkout.git("cat-file", "tag", f"v{NEW}"))

    def test_edit_during_a_step_gives_no_pass(self):
        checkout = Checkout(WAITING)
        checkout.commit("README.md")
        result = checkout.release(NEW, AT="test", THEN="echo >>README.md; git commit -qam more")
        self.assertIn("have changed while it ran", result.stderr)
        self.assertNotIn("test", checkout.steps("passed"))

    def test_commit_during_a_later_step_is_tested_before_the_tag(self):
        checkout = Checkout(WAITING)
        checkout.commit("scripts/lib/bench/tcp.py")
        result = checkout.release(NEW, "--skip=review", AT="bench tcp --update-docs", THEN="echo >>README.md; git commit -qm more README.md")
        self.assertEqual(result.steps, ["bench-mesh", "bench-tcp", "date", "lint", "test", "tag", "package", "record"])

    def test_tag_stays_when_packing_fails(self):
        checkout = Checkout(WAITING)
        self.assertEqual(checkout.release(NEW, AT=PACKAGE, THEN="exit 1").returncode, 1)
        corrected = Checkout(checkout)
        self.assertEqual(checkout.release(NEW).steps, ["package", "record"])
        corrected.commit("scripts/package")
        self.assertIn(f"git tag -d v{NEW}", corrected.release(NEW).stderr)


class Refusals(unittest.TestCase):
    def assert_refused(self, checkout, message, *arguments, **environment):
        before = checkout.git("status", "--porcelain=v2", "--branch")
        result = checkout.release(*arguments, **environment)
        self.assertIn(message, result.stderr)
        self.assertEqual((result.returncode != 0, result.steps), (True, []))
        self.assertEqual(checkout.git("status", "--porcelain=v2", "--branch"), before)

    def test_bad_arguments(self):
        for version in ("", "1.2", "v1.2.3", "1.02.3", "1.2.3-rc1"):
            self.assert_refused(FRESH, "is no version", version)
        self.assert_refused(FRESH, "only one version", NEW, "11.0.0")
        self.assert_refused(FRESH, "unknown step 'tests'", NEW, "--skip=tests")
        self.assert_refused(FRESH, "needs the step tag", NEW, "--skip=t*")

    def test_version_that_does_not_follow(self):
        self.assert_refused(FRESH, "not newer", OLD)
        self.assert_refused(FRESH, "not newer", "0.0.9")
        self.assert_refused(WAITING, f"the release of {NEW} has begun", "11.0.0")

    def test_unfit_checkout(self):
        for message, script in {
            "?? notes": "touch notes",
            "no branch": "git switch -q --detach",
            "who commits": "git config user.name ''",
            "git tag -d": f"git tag -am other v{NEW}",
            "exactly one section": "sed -i /Unreleased/d CHANGELOG.md && git commit -qam less",
            "--unshallow": f"echo {'1' * 40} >router/tests/releases/{OLD}/commit && git commit -qam other",
        }.items():
            with self.subTest(message):
                checkout = Checkout(FRESH)
                subprocess.run(script, shell=True, cwd=checkout.path, env=checkout.environment, check=True)
                self.assert_refused(checkout, message, NEW)

    def test_unfit_machine(self):
        self.assert_refused(FRESH, "needs root", NEW, USER_ID="1000")
        self.assert_refused(FRESH, "WEFT_BIN_DIR may change", NEW, WEFT_BIN_DIR="/opt")
        self.assert_refused(FRESH, "no compiler", NEW, AT=TOOLS[-1], THEN="echo no compiler >&2; exit 1")
        self.assert_refused(FRESH, "rustc is not in the PATH", NEW, PATH=self.path_with("bash", "dirname", "git"))

    def path_with(self, *programs):
        folder = Checkout().root
        for program in programs:
            (folder / program).symlink_to(shutil.which(program))
        return str(folder)

    def test_second_run_at_the_same_time(self):
        with (WAITING.path / ".git/weft-release/lock").open() as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self.assert_refused(WAITING, "another scripts/release runs", NEW)


if __name__ == "__main__":
    unittest.main()
