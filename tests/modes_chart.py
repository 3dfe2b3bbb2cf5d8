#!/usr/bin/env python3
"""Makes docs/images/modes.svg from the report of `tetrarch bench compare`.

    tests/modes_chart.py DIR/report.html > docs/images/modes.svg

The picture has two charts of the report's first workload, with their legend and colours: the median latency of
writes, and the lost writes. It has its own background, so it is legible on a light and on a dark page.
"""

import argparse
import re
import sys
from pathlib import Path
from xml.etree import ElementTree

CHART_WIDTH = 540
CHART_HEIGHT = 300
MARGIN = 16
WIDTH = 2 * (CHART_WIDTH + MARGIN)
HEIGHT = CHART_HEIGHT + 126
# The legend is laid out without a font, by this estimate of a character's width.
CHARACTER_WIDTH = 9
STYLE = """
.back { fill: var(--card); stroke: var(--line); }
svg text { font-size: 15px; }
.title { fill: var(--ink); font-size: 18px; font-weight: 600; }
.label { fill: var(--soft); }
line.key { stroke: currentColor; stroke-width: 3; }
line.dashed { stroke-dasharray: 6 5; }
/* Both take one round trip, so their lines coincide. The wide one is drawn first. */
svg.plot g.m-linearizable polyline, line.key.m-linearizable { stroke-width: 8; stroke-linecap: round; }
svg.plot g.m-linearizable circle { stroke: currentColor; stroke-width: 7; }
svg.plot g.m-lww-ack2 polyline { stroke-width: 3; }
"""


def find(pattern: str, text: str, what: str) -> list[str]:
    """Returns the matches of a pattern; ends the program if the report has none."""
    found: list[str] = re.findall(pattern, text, re.DOTALL)
    if not found:
        sys.exit(f"the report has no {what}: run `tetrarch bench compare` with the mode lww and two round trips")
    return found


def colours(page: str) -> str:
    """Returns the rules of the page's style sheet that apply to charts."""
    variables = find(r"<style>(:root.*?)\n\* \{", page, "style sheet")[0]
    rules = find(r"\n((?:\.m-|svg text|svg\.plot [^{])[^\n]*)", page, "style for charts")
    return "\n".join([variables, *rules])


def legend(card: str) -> str:
    """Returns the legend of a workload as one line."""
    parts = []
    left = MARGIN + 8
    for entry in find(r'<span class="key">(.*?)</span>', card, "legend"):
        colour = find(r'class="([^"]*)"', entry, "colour in its legend")[0]
        name = entry.rpartition(">")[2]
        parts.append(f'<line class="key {colour}" x1="{left}" x2="{left + 28}" y1="25" y2="25"/>')
        parts.append(f'<text class="label" x="{left + 36}" y="30">{name}</text>')
        left += 64 + CHARACTER_WIDTH * len(name)
    return "\n".join(parts)


def chart(column: int, title: str, content: str) -> str:
    """Returns a chart with its title and the name of its x axis."""
    left = MARGIN + column * CHART_WIDTH
    return (
        f'<text class="title" x="{left + 8}" y="68">{title}</text>\n'
        f'<svg class="plot" x="{left}" y="82" width="{CHART_WIDTH}" height="{CHART_HEIGHT}" overflow="visible">'
        f"{content}</svg>\n"
        f'<text class="label" x="{left + CHART_WIDTH // 2 + 20}" y="{HEIGHT - 18}" text-anchor="middle">'
        "round trip between sites</text>"
    )


def picture(page: str) -> str:
    """Returns the SVG document for a report."""
    card = find(r'<p class="legend">.*?x: round-trip time', page, "chart by distance")[0]
    plot = rf'<svg class="plot" viewBox="0 0 {CHART_WIDTH} {CHART_HEIGHT}"[^>]*>(.*?)</svg>'
    latency = find(rf"Write latency, p50[^<]*</p>{plot}", card, "chart of latencies")[0]
    loss = find(rf"share of acknowledged writes</p>{plot}", card, "chart of losses")[0]
    loss_title = find(r">(\w+ loss, share of acknowledged writes)<", card, "chart of losses")[0]
    return "\n".join([
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {HEIGHT}" role="img">',
        "<title>Write latency and lost writes of each mode, by the round trip between sites</title>",
        f"<style>{colours(page)}{STYLE}</style>",
        f'<rect class="back" x="0.5" y="0.5" width="{WIDTH - 1}" height="{HEIGHT - 1}" rx="8"/>',
        legend(card),
        chart(0, "p50 write latency, log scale", latency),
        chart(1, loss_title, loss),
        "</svg>",
    ])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("report", type=Path, help="the file report.html of a comparison")
    report: Path = parser.parse_args().report
    try:
        svg = picture(report.read_text(encoding="utf-8"))
        # A browser shows nothing of a picture that is not well-formed.
        ElementTree.fromstring(svg)
    except (OSError, UnicodeDecodeError, ElementTree.ParseError) as error:
        sys.exit(f"no picture can be made of {report}: {error}")
    sys.stdout.buffer.write(f"{svg}\n".encode())


if __name__ == "__main__":
    main()
