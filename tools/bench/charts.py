"""Bar charts in SVG. Each has its own background, so it is readable on a light or dark page."""

from dataclasses import dataclass
from html import escape

LABEL_WIDTH, PANEL_WIDTH, MAX_BAR, ROW_HEIGHT, TOP = 136, 228, 160, 26, 84
STYLE = """<style>
svg { font: 13px system-ui, sans-serif }
svg { --page: #fff; --text: #1f2328; --muted: #59636e; --ours: #0969da; --other: #8c959f }
@media (prefers-color-scheme: dark) {
  svg { --page: #0d1117; --text: #e6edf3; --muted: #9198a1; --ours: #4493f8; --other: #656c76 }
}
text { fill: var(--text) } .title { font-size: 15px; font-weight: 600 } .muted { fill: var(--muted); font-size: 12px }
.page { fill: var(--page) } .ours { fill: var(--ours) } .other { fill: var(--other) }
</style>"""


@dataclass(frozen=True)
class Panel:
    title: str
    note: str
    #: By row label. All panels of a chart have the same labels.
    values: dict[str, float]
    spec: str = ",.0f"


def bar_chart(title: str, panels: list[Panel], highlighted: set[str]) -> str:
    """Return panels side by side, each on its own linear scale from zero."""
    labels = list(panels[0].values)
    width, height = LABEL_WIDTH + PANEL_WIDTH * len(panels), TOP + ROW_HEIGHT * len(labels) + 8
    lines = [
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" role="img">',
        f"<title>{escape(title)}</title>",
        STYLE,
        f'<rect class="page" width="{width}" height="{height}" rx="6"/>',
        text(12, 24, title, "title"),
        *(text(12, TOP + ROW_HEIGHT * row + 13, label) for row, label in enumerate(labels)),
    ]
    for column, panel in enumerate(panels):
        x = LABEL_WIDTH + PANEL_WIDTH * column
        lines += [text(x, 54, panel.title), text(x, 71, panel.note, "muted")]
        for row, label in enumerate(labels):
            y, length = TOP + ROW_HEIGHT * row, MAX_BAR * panel.values[label] / max(panel.values.values())
            kind = "ours" if label in highlighted else "other"
            lines.append(f'<rect class="{kind}" x="{x}" y="{y}" width="{length:.1f}" height="17" rx="2"/>')
            lines.append(text(x + length + 6, y + 13, format(panel.values[label], panel.spec)))
    return "\n".join([*lines, "</svg>", ""])


def text(x: float, y: float, content: str, kind: str = "") -> str:
    attribute = f' class="{kind}"' if kind else ""
    return f'<text x="{x:.0f}" y="{y:.0f}"{attribute}>{escape(content)}</text>'
