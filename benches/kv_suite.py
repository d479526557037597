#!/usr/bin/env python3
"""Runs the tests of redis-py, a client library that others wrote, against Redis and against `anabranch kv`, in both versions of RESP.

    pip install pytest pytest-timeout packaging
    benches/kv_suite.py

Wants a release build and redis-server. Of the tests that pass with Redis, each must pass here, or be refused a command that the store
does not have, or stand in DIFFERS.
"""

import argparse
import collections
import os
import pathlib
import re
import socket
import subprocess
import sys
import tarfile
import tempfile
import time
from xml.etree import ElementTree

VERSION = "5.2.1"
FILES = ["commands", "pipeline", "encoding"]
# What would stop Redis, or make it a replica.
LEFT_OUT = "not shutdown and not sync and not replicaof and not failover and not bgsave and not client_pause and not client_unpause"
REFUSED = re.compile(r"unknown command|does not know '|DB index is out of range")
# Tests of what docs/kv.md says is different.
DIFFERS = {
    # CONFIG GET knows two settings.
    *"test_config_get test_config_get_multi_params test_slowlog_get test_slowlog_get_limit test_slowlog_length".split(),
    # INFO has no counters.
    *"test_config_resetstat test_info_multi_sections".split(),
    # There are fewer than 100 commands.
    *"test_command test_command_count test_command_list".split(),
}


def outcomes(source, server, resp):
    """By test: why it failed, or None."""
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    process = subprocess.Popen([*server, "--port", str(port)], cwd=source, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
    try:
        while subprocess.run(["redis-cli", "-p", str(port), "flushall"], capture_output=True).stdout != b"OK\n":
            if process.poll() is not None:
                sys.exit(f"{server[0]} has ended")
            time.sleep(0.1)
        options = f"-q --tb=line --timeout 10 --junitxml report.xml --protocol {resp} --redis-url redis://127.0.0.1:{port}/0".split()
        files = [f"tests/test_{name}.py" for name in FILES]
        chosen = ["-m", "not onlycluster and not redismod and not replica", "-k", LEFT_OUT]
        subprocess.run([sys.executable, "-m", "pytest", *options, *chosen, *files], cwd=source, capture_output=True)
    finally:
        process.terminate()
        process.wait()
    found = {}
    for test in ElementTree.parse(source / "report.xml").iter("testcase"):
        wrong = [part.get("message", "") for part in test if part.tag in ("failure", "error", "skipped")]
        found[test.get("classname"), test.get("name")] = wrong[0] if wrong else None
    os.remove(source / "report.xml")
    return found


def main():
    options = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    options.add_argument("--program", default="target/release/anabranch")
    program = pathlib.Path(options.parse_args().program).resolve()
    with tempfile.TemporaryDirectory() as folder:
        subprocess.run([sys.executable, "-m", "pip", "download", "-q", "--no-deps", "--no-binary", "redis", f"redis=={VERSION}"], cwd=folder, check=True)
        with tarfile.open(f"{folder}/redis-{VERSION}.tar.gz") as archive:
            archive.extractall(folder, filter="data")
        source, wrong = pathlib.Path(folder, f"redis-{VERSION}"), 0
        for resp in [2, 3]:
            theirs, ours = outcomes(source, ["redis-server", "--save", ""], resp), outcomes(source, [program, "kv", "--memory"], resp)
            counts = collections.Counter()
            for test in (test for test, why in theirs.items() if why is None):
                why = ours.get(test, "it did not run")
                kind = "pass" if why is None else "are refused a command" if REFUSED.search(why) else "differ" if test[1] in DIFFERS else "FAIL"
                counts[kind] += 1
                if kind == "FAIL":
                    print(f"{test[1]}: {' '.join(why.split())[:160]}")
            print(f"RESP {resp}: of {counts.total()} that pass with Redis,", ", ".join(f"{n} {kind}" for kind, n in counts.most_common()))
            wrong += counts["FAIL"] + (counts["pass"] == 0)
    sys.exit(wrong > 0)


if __name__ == "__main__":
    main()
