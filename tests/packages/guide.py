"""Reads the commands of the guides, and runs their `console` blocks at a workstation.

The comparison of outputs is loose: `…` matches any text, and a number any number. tests/cluster/manual.rs is exact.
"""

import re
from pathlib import Path

from guests import Workstation
from servers import Failure

GUIDES = Path(__file__).resolve().parents[2] / "docs/guides"
# An emulated node on a busy machine can need more than the default of five seconds.
LONG_TIMEOUT = "--timeout 120s"


def blocks(page: str, heading: str, language: str) -> list[str]:
    """Returns the blocks of code in this language, from a heading to the next one of the second level."""
    text = (GUIDES / page).read_text()
    section = text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    found = re.findall(rf"^ *```{language}\n(.*?)\n *```$", section, re.DOTALL | re.MULTILINE)
    if not found:
        raise Failure(f"{page} has no `{language}` block under the heading {heading}")
    return found


def matches(shown: str, printed: str) -> bool:
    printed = re.sub(r"^still trying: .*", "", printed, flags=re.MULTILINE)
    pattern = re.escape("".join(shown.split())).replace("…", ".*")
    return re.fullmatch(re.sub(r"\d+", r"\\d+", pattern), "".join(printed.split())) is not None


def follow(workstation: Workstation, page: str, heading: str) -> None:
    """Runs the examples under a heading, and checks their exit codes and outputs."""
    examples = re.split(r"^\$ ", "\n".join(blocks(page, heading, "console")), flags=re.MULTILINE)
    for example in examples[1:]:
        command, _, shown = example.partition("\n")
        if command == "tetrarch cluster health":
            # It shows a state that the cluster reaches by itself.
            workstation.repeat(command)
            continue
        if "tetrarch " in command and "--timeout" not in command:
            command += f" {LONG_TIMEOUT}"
        result = workstation.attempt(command)
        has_failed = result.returncode != 0
        if has_failed != shown.startswith("error:") or not matches(shown, result.stdout):
            raise Failure(f"`{command}` exits with {result.returncode}:\n{result.stdout}\n{page} has:\n{shown}")
