"""The results of a benchmark, and the page and plot that show them.

All benchmarks have the same schema. `Report.document` is saved as JSON:

  title, about   the heading, and a text about the method
  run            the conditions: the date, the processor, the commit and so on
  tables         title, about, heads, measures, rows, and the names of the measures to plot
                 heads    the headings of the columns that name a row
                 measure  name, unit, digits, and whether "more" or "less" is better
                 row      name (one cell for each of the heads), kind (its colour in the plot), and values: for each
                          measure the results of all rounds
  figures        name, value, unit, digits: single results that are in no table
  checks         name, value, unit, digits, better, limit. A benchmark fails if a value is beyond its limit
  notes          texts for the end of the page
"""

import json
import os
import statistics
import time
from typing import NamedTuple
from xml.sax.saxutils import escape

from lab import source


class Measure(NamedTuple):
    """A column of a table. The unit "B" stands for a number of bytes, which is shown as kB, MB or GB."""

    name: str
    unit: str = ""
    digits: int = 0
    better: str = "less"


class Report:
    """The results of one run of a benchmark."""

    def __init__(self, name, title, about, busy, **conditions):
        cpu = [line.split(": ")[1] for line in open("/proc/cpuinfo", encoding="utf-8") if line.startswith("model name")]
        self.name = name
        self.document = {
            "title": title,
            "about": about,
            "run": {
                "date": time.strftime("%Y-%m-%dT%H:%MZ", time.gmtime()), "cpu": (cpu or ["unknown processor"])[0].strip(),
                "processors": os.cpu_count(), "Linux": os.uname().release, "Weft": source(), "busy_percent": round(busy, 1), **conditions,
            },
            "tables": [], "figures": [], "checks": [], "notes": [],
        }

    def table(self, title, heads, measures, rows, about="", plot=()):
        """Adds a table. `rows` has triples of a name, its values, and optionally a kind. A value may be a list of rounds."""
        self.document["tables"].append({
            "title": title, "about": about, "heads": heads, "measures": [measure._asdict() for measure in measures], "plot": list(plot),
            "rows": [
                {"name": list(name), "values": [v if isinstance(v, list) else [] if v is None else [v] for v in values], "kind": "".join(kind)}
                for name, values, *kind in rows
            ],
        })

    def figure(self, name, value, unit="", digits=2):
        """Adds a single result that is in no table. `value` is None if it was not measured."""
        self.document["figures"].append({"name": name, "value": value, "unit": unit, "digits": digits})

    def check(self, name, value, limit, unit="", digits=2, better="less"):
        """Adds a result that makes the benchmark fail if it is beyond `limit`."""
        self.document["checks"].append({"name": name, "value": value, "unit": unit, "digits": digits, "better": better, "limit": limit})

    def note(self, text):
        """Adds a text at the end."""
        self.document["notes"].append(text)

    def write(self, folder):
        """Writes the results, the page and the plot. Returns the page, and the names of the checks that failed."""
        text, drawing = page(self.name, self.document), plot(self.document)
        (folder / f"{self.name}.json").write_text(json.dumps(self.document, indent=1, ensure_ascii=False) + "\n", encoding="utf-8")
        (folder / f"{self.name}.md").write_text(text, encoding="utf-8")
        if drawing:
            (folder / f"{self.name}.svg").write_text(drawing, encoding="utf-8")
        return text, [check["name"] for check in self.document["checks"] if fails(check)]


def number(value, unit, digits):
    """Formats a value without its unit, except for a number of bytes."""
    if unit != "B":
        return f"{value:,.{digits}f}"
    scale = next((scale for scale in (("GB", 1e9), ("MB", 1e6), ("kB", 1e3)) if value >= scale[1]), None)
    return f"{value / scale[1]:,.1f} {scale[0]}" if scale else f"{value:,.0f} B"


def cell(values, measure):
    """Formats the median of all rounds, with the least and greatest value if they differ."""
    if not values:
        return "–"
    median, least, greatest = (number(f(values), measure["unit"], measure["digits"]) for f in (statistics.median, min, max))
    return median if least == greatest else f"{median} ({least}–{greatest})"


def markdown(words, head, rows):
    """Returns the lines of a table. The first columns, `words` in number, are aligned to the left."""
    widths = [max(3, *(len(line[column]) for line in [head, *rows])) for column in range(len(head))]
    ruler = ["-" * width if column < words else "-" * (width - 1) + ":" for column, width in enumerate(widths)]

    def line(cells):
        return "| " + " | ".join(c.ljust(w) if i < words else c.rjust(w) for i, (c, w) in enumerate(zip(cells, widths))) + " |"

    return [*map(line, [head, ruler, *rows]), ""]


def fails(check):
    """Returns whether a result is beyond its limit."""
    return check["value"] < check["limit"] if check["better"] == "more" else check["value"] > check["limit"]


def result(entry):
    """Formats the value of a figure or a check, with its unit."""
    return "–" if entry["value"] is None else f"{entry['value']:,.{entry['digits']}f} {entry['unit']}".strip()


def page(name, document):
    """Returns the page as Markdown."""
    conditions = dict(document["run"])
    first = [conditions.pop("date"), conditions.pop("cpu"), f"{conditions.pop('processors')} processors"]
    busy = conditions.pop("busy_percent")
    lines = [
        f"# {document['title']}", "",
        f"`scripts/bench {name}`, {', '.join(first + [f'{key} {value}' for key, value in conditions.items()])}. Before the run, other processes used "
        f"{busy:.0f} % of the processors. {document['about']} Only the ratios are valid for "
        "other machines.", "",
    ]
    if any(table["plot"] for table in document["tables"]):
        lines += [f"![Bar charts of the results]({name}.svg)", ""]
    for table in document["tables"]:
        measures = table["measures"]
        lines += [f"## {table['title']}", ""] if table["title"] else []
        lines += [table["about"], ""] if table["about"] else []
        head = table["heads"] + [m["name"] + (f", {m['unit']}" if m["unit"] not in ("", "B") else "") for m in measures]
        lines += markdown(len(table["heads"]), head, [row["name"] + list(map(cell, row["values"], measures)) for row in table["rows"]])
    if figures := [figure for figure in document["figures"] if figure["value"] is not None]:
        lines += ["## Further figures", "", *markdown(1, ["measure", "result"], [[figure["name"], result(figure)] for figure in figures])]
    if checks := document["checks"]:
        rows = [[check["name"], result(check), f"{'≥' if check['better'] == 'more' else '≤'} {check['limit']:g} {check['unit']}".strip()] for check in checks]
        lines += ["## Checks", "", "The benchmark fails if a result is beyond its limit.", "", *markdown(1, ["measure", "result", "limit"], rows)]
    for note in document["notes"]:
        lines += [note, ""]
    return "\n".join(lines)


COLOURS = {"reference": "#b8b8b8", "peer": "#7d93ab", "weft": "#c0492f"}
INK, FAINT = "#222222", "#777777"
MARGIN, GAP, TITLE, ROW, BAR = 24, 32, 26, 21, 13
LABEL_WIDTH, BAR_WIDTH, VALUE_WIDTH = 188, 206, 82
PANEL_WIDTH = LABEL_WIDTH + BAR_WIDTH + VALUE_WIDTH


def text(x, y, content, size=12, colour=INK, anchor="start", weight="normal"):
    return f'<text x="{x:.1f}" y="{y:.1f}" font-size="{size}" fill="{colour}" text-anchor="{anchor}" font-weight="{weight}">{escape(content)}</text>'


def rectangle(x, y, width, height, colour):
    return f'<rect x="{x:.1f}" y="{y:.1f}" width="{width:.1f}" height="{height:.1f}" fill="{colour}"/>'


def panel(measure, rows, x, y):
    """Returns the elements of a panel with a bar for each row. A line shows the least and greatest value of all rounds."""
    out = [
        text(x, y + 12, f"{measure['name']}, {measure['unit']}", 13, weight="bold"),
        text(x + PANEL_WIDTH, y + 12, f"{measure['better']} is better", 11, FAINT, "end"),
    ]
    zero = x + LABEL_WIDTH
    scale = BAR_WIDTH / (max((max(values) for _, _, values in rows if values), default=0) or 1)
    for index, (name, kind, values) in enumerate(rows):
        middle = y + TITLE + (index + 0.5) * ROW
        weight = "bold" if kind == "weft" else "normal"
        out.append(text(zero - 8, middle + 4, name, anchor="end", weight=weight))
        end = zero
        if values:
            end = zero + max(values) * scale
            out.append(rectangle(zero, middle - BAR / 2, max(statistics.median(values) * scale, 1), BAR, COLOURS.get(kind, INK)))
            out.append(rectangle(zero + min(values) * scale, middle - 0.5, (max(values) - min(values)) * scale, 1, INK))
        shown = number(statistics.median(values), measure["unit"], measure["digits"]) if values else "–"
        out.append(text(end + 6, middle + 4, shown, weight=weight))
    return out


def plot(document):
    """Returns an SVG with a panel for each measure to plot, or None if there is none."""
    panels = []
    for table in document["tables"]:
        for index, measure in enumerate(table["measures"]):
            rows = [(row["name"][0], row["kind"], row["values"][index]) for row in table["rows"]]
            if measure["name"] in table["plot"] and any(values for _, _, values in rows):
                panels.append((measure, rows))
    if not panels:
        return None
    height = TITLE + ROW * max(len(rows) for _, rows in panels) + GAP
    size = (2 * MARGIN + 2 * PANEL_WIDTH + GAP, 2 * MARGIN + 40 + -(-len(panels) // 2) * height)
    conditions = document["run"]
    out = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{size[0]}" height="{size[1]}" font-family="DejaVu Sans, Verdana, sans-serif" role="img">',
        f"<title>{escape(document['title'])}</title>", rectangle(0, 0, *size, "#ffffff"),
        text(MARGIN, MARGIN + 10, document["title"], 18, weight="bold"),
        text(MARGIN, MARGIN + 32, f"{conditions['date'][:10]}, {conditions['cpu']}, {conditions['processors']} processors, Linux "
             f"{conditions['Linux']}; median of all rounds, line: least to greatest", 11, FAINT),
    ]
    for index, (measure, rows) in enumerate(panels):
        out += panel(measure, rows, MARGIN + index % 2 * (PANEL_WIDTH + GAP), MARGIN + 56 + index // 2 * height)
    return "\n".join([*out, "</svg>"]) + "\n"
