"""MkDocs hooks that let the same Markdown work both in the repository and as a site.

Pages link to each other by their repository paths. The site also includes some pages from outside docs/, so those
links need new targets. API directives are written as comments, which plain Markdown viewers hide.
"""

import os
import re
from pathlib import Path
from typing import TYPE_CHECKING

if TYPE_CHECKING:  # The tests import this module without MkDocs.
    from mkdocs.config.defaults import MkDocsConfig
    from mkdocs.structure.files import Files
    from mkdocs.structure.pages import Page

DOCS = Path(__file__).resolve().parent
ROOT = DOCS.parent
OUTSIDE_DOCS = ("CHANGELOG.md", "CONTRIBUTING.md", "evals/**/*.md", "evals/**/*.png")
LINK = re.compile(r"\[(?P<text>[^\[\]]*)\]\((?P<path>[^):#\s]+)(?P<anchor>#[^)\s]*)?\)")
API_DIRECTIVE = re.compile(r"<!-- ::: (.*?) -->", re.DOTALL)


def on_files(files: Files, config: MkDocsConfig) -> Files:
    """Add the pages and images from outside docs/."""
    from mkdocs.structure.files import File

    for pattern in OUTSIDE_DOCS:
        for path in sorted(ROOT.glob(pattern)):
            files.append(File(str(path.relative_to(ROOT)), str(ROOT), config.site_dir, config.use_directory_urls))
    return files


def on_page_markdown(markdown: str, page: Page, config: MkDocsConfig, files: Files) -> str:
    """Retarget links and expand API directives."""
    folder = Path(str(page.file.abs_src_path)).parent

    def retarget(link: re.Match[str]) -> str:
        target = (folder / link["path"]).resolve()
        if not target.exists():
            return link[0]  # MkDocs reports it
        uri = str(target.relative_to(DOCS if target.is_relative_to(DOCS) else ROOT))
        if files.get_file_from_path(uri) is None:  # source code is not part of the site
            return f"`{uri}`" if link["text"].strip("`") in uri else f"{link['text']} (`{uri}`)"
        return f"[{link['text']}]({os.path.relpath(uri, Path(page.file.src_uri).parent)}{link['anchor'] or ''})"

    return API_DIRECTIVE.sub(_expand, LINK.sub(retarget, markdown))


def _expand(directive: re.Match[str]) -> str:
    """Return one mkdocstrings directive per `name:member,member`."""
    entries = [entry.partition(":") for entry in directive[1].split()]
    return "\n\n".join(
        f"::: {name}\n    options:\n      members: [{members}]\n      inherited_members: [{members}]"
        for name, _, members in entries
    )
