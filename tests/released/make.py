#!/usr/bin/env python3
"""Makes the fixtures of tests/cluster/released with released binaries. Needs the programs tar and zstd.

    make.py stopped BINARY                  VERSION.* and backups/VERSION.*: an idle cluster and its backup
    make.py exports BINARY                  exports/VERSION.*: the files of `kv export` and `ns export`
    make.py rollbacks BINARY                rollbacks/0.4.0.*: a history with restores and with unrecorded deadlines
    make.py replacement [--tokens] BINARY   killed/VERSION-replacement.*: amid a replacement and two mode switches
    make.py resharding BINARY               killed/VERSION-resharding.*: amid a resharding
    make.py replacement OLDEST … NEWEST     killed/OLDEST-to-NEWEST-replacement.*: upgraded, and never finalized

A cluster whose format has transactions across groups is also killed amid those.
"""

import argparse

import exports
import killed
import rollbacks
import stopped
from cluster import Release


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("kind", choices=("stopped", "exports", "rollbacks", "replacement", "resharding"))
    parser.add_argument("releases", metavar="BINARY", nargs="+", type=Release.of)
    parser.add_argument("--tokens", action="store_true", help="let a killed cluster require tokens")
    arguments = parser.parse_args()
    if arguments.kind in ("replacement", "resharding"):
        killed.make(arguments.releases, arguments.kind, arguments.tokens)
        return
    make = {"stopped": stopped.make, "exports": exports.make, "rollbacks": rollbacks.make}[arguments.kind]
    for release in arguments.releases:
        make(release)


if __name__ == "__main__":
    main()
