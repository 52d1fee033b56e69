"""The helpers of tests/compat. They are imported dynamically because they have no type annotations."""

import importlib
import pathlib
import sys

ROOT = pathlib.Path(__file__).resolve().parents[2]
sys.path.insert(0, str(ROOT / "tests" / "compat"))
clusters, configs, groups, hosts, scrape, servers, waiting = (
    importlib.import_module(f"harness.{name}")
    for name in ("clusters", "configs", "groups", "hosts", "scrape", "servers", "waiting")
)
