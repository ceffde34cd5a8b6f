"""The style sheet of a page: for screens, phones, the dark and paper."""

from kuiper.analysis.report.drawing import THEMED

DARK = (
    "#ececec", "#b3b3b3", "#333a41", "#5b646d", "#15191d",
    "#4c9be0", "#ff8340", "#2cc79c", "#e6a3c8", "#9ad7fa", "#ffbd3c", "#ececec",
    "#d9467f", "#bcbc4a", "#9180f0", "#909090",
)  # fmt: skip
"""The colours of `THEMED`, in their order, on a dark page."""


def _variables(colours: dict[str, str]) -> str:
    return " ".join(f"--{name}: {colour};" for name, colour in colours.items())


LIGHT = {name: colour for colour, name in THEMED.items()}

CSS = f"""
:root {{ color-scheme: light dark; {_variables(LIGHT)} --best: #e3f1ea; --warn: #ffe3a0; }}
@media (prefers-color-scheme: dark) {{
  :root {{ {_variables(dict(zip(LIGHT, DARK, strict=True)))} --best: #1d3a30; --warn: #54441c; }}
}}
""" + """
* { box-sizing: border-box; }
body { margin: 0 auto; max-width: 58rem; padding: 1.5rem 1.25rem 4rem; background: var(--paper); color: var(--ink);
  font: 16px/1.5 system-ui, -apple-system, "Segoe UI", "DejaVu Sans", sans-serif; }
h1 { font-size: 1.75rem; line-height: 1.2; margin: 0 0 .5rem; overflow-wrap: anywhere; }
h2 { font-size: 1.25rem; margin: 2.5rem 0 .75rem; padding-top: .75rem; border-top: 1px solid var(--faint); }
p, figcaption { max-width: 46rem; }
.facts { color: var(--grey); margin: 0; }
#warnings p { border-left: .3rem solid var(--warn); padding-left: .7rem; }
nav a[href="#warnings"] { background: var(--warn); padding: .15rem .4rem; border-radius: .3rem; }
nav { margin: 1rem 0 0; font-size: .9rem; }
nav a { color: var(--line-0); margin-right: 1rem; white-space: nowrap; }
figure { margin: 1.5rem 0; }
figcaption, .caption, .notes { color: var(--grey); font-size: .875rem; text-align: left; }
.caption { margin: 1.5rem 0 .5rem; }
.table { overflow-x: auto; margin: 0 0 .25rem; }
table { border-collapse: collapse; font-size: .9rem; font-variant-numeric: tabular-nums; }
th, td { padding: .35rem .75rem; text-align: right; border-bottom: 1px solid var(--faint); white-space: nowrap; }
thead th { border-bottom: 1.5px solid var(--edge); vertical-align: bottom; }
.text { text-align: left; }
thead th[colspan] { text-align: center; border-bottom-width: 1px; }
tbody th { font-weight: 600; }
.long { white-space: normal; min-width: 14rem; overflow-wrap: anywhere; }
tbody th:first-child, thead th:first-child { position: sticky; left: 0; background: var(--paper); padding-left: 0; }
td small { display: block; color: var(--grey); font-weight: 400; }
tbody tr { vertical-align: baseline; }
td.best { font-weight: 700; background: var(--best); }
.notes { margin: .25rem 0 1.25rem; padding: 0; list-style: none; }
svg { display: block; width: 100%; height: auto; }
svg text { fill: var(--ink); }
svg.page { max-width: 54rem; }
svg.column { display: none; max-width: 26rem; }
pre { overflow-x: auto; padding: .75rem; background: color-mix(in srgb, var(--faint) 45%, transparent);
  border-radius: .3rem; font: .8rem/1.45 ui-monospace, "DejaVu Sans Mono", monospace; }
summary { cursor: pointer; margin: .75rem 0; font-weight: 600; }
@media (min-width: 60rem) { .table { width: max-content; max-width: calc(50vw + 27rem); } }
@media (max-width: 40rem) {
  body { padding: 1rem .9rem 3rem; }
  svg.page { display: none; }
  svg.column { display: block; }
  th, td { padding: .35rem .5rem; }
}
@media print {
  :root { color-scheme: light; VARIABLES --best: #e9e9e9; }
  @page { size: A4; margin: 16mm 14mm; }
  body { max-width: none; padding: 0; font-size: 10pt; }
  nav { display: none; }
  figure, tr, #warnings p { break-inside: avoid; }
  h2, .caption { break-after: avoid; }
  thead { display: table-header-group; }
  svg.page { display: block; max-width: 171mm; }
  svg.column { display: none; }
  .table { overflow: visible; max-width: none; }
  table { font-size: 8pt; }
  th, td { padding: 2pt 5pt; white-space: normal; }
  tbody th:first-child, thead th:first-child { position: static; }
  pre { white-space: pre-wrap; font-size: 7.5pt; }
  details::details-content { content-visibility: visible; block-size: auto; }
}
""".replace("VARIABLES", _variables(LIGHT))
