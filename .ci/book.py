"""An mdBook preprocessor that brings the files which the manual links outside docs/ into the book.

A page that has the line `<!-- include: PATH -->` is replaced by that Markdown file. Any other file that is linked
becomes a page below Examples. The sources thus have links that work in the repository, and the book needs none to it.
"""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

Chapter = dict[str, Any]

REPOSITORY = Path(__file__).resolve().parents[1]
DOCS = REPOSITORY / "docs"
EXAMPLES = DOCS / "build/examples.md"
INCLUDE = re.compile(r"^<!-- include: (\S+) -->$", re.MULTILINE)
# Code comes first, so that nothing in it is taken for a link.
CODE_OR_LINK = re.compile(r"(?ms:^ *```.*?^ *```)|`[^`\n]*`|\]\((?P<path>[^)#:\s]+)(?P<anchor>#[^)\s]*)?\)")
LANGUAGES = {".py": "python", ".rs": "rust", ".hpp": "cpp", ".yaml": "yaml", ".sh": "sh", ".html": "html"}


def chapters(items: list[Any]) -> Iterator[Chapter]:
    for item in items:
        if isinstance(item, dict) and "Chapter" in item:
            yield item["Chapter"]
            yield from chapters(item["Chapter"]["sub_items"])


def listing(path: Path) -> Chapter:
    """Returns a page that shows a file, or the files of a directory."""
    name = str(path.relative_to(REPOSITORY))
    content = f"# {name}\n"
    for file in sorted(path.iterdir()) if path.is_dir() else [path]:
        if file.is_file():
            heading = f"\n## {file.name}\n" if path.is_dir() else ""
            content += f"{heading}\n````{LANGUAGES.get(file.suffix, 'text')}\n{file.read_text()}````\n"
    page = f"build/examples/{re.sub(r'[^a-z0-9]+', '-', name.lower())}.md"
    unnumbered: Chapter = {"number": None, "sub_items": [], "source_path": None, "parent_names": []}
    return {"name": name.removeprefix("examples/"), "content": content, "path": page, **unnumbered}


class Book:
    def __init__(self, items: list[Any]) -> None:
        self.chapters: dict[Path, Chapter] = {DOCS / chapter["path"]: chapter for chapter in chapters(items)}
        self.sources = {page: page for page in self.chapters}
        for page, chapter in self.chapters.items():
            if included := INCLUDE.search(chapter["content"]):
                self.sources[page] = (page.parent / included[1]).resolve()
        self.pages = {source: page for page, source in self.sources.items()}

    def page_of(self, target: Path) -> Path:
        """Returns the file in the book that stands for a file of the repository."""
        if target not in self.pages and not target.is_relative_to(DOCS):
            chapter = listing(target)
            examples = self.chapters[EXAMPLES]
            chapter["number"] = [*examples["number"], len(examples["sub_items"]) + 1]
            examples["sub_items"].append({"Chapter": chapter})
            self.pages[target] = DOCS / chapter["path"]
        page = self.pages.get(target, target)
        # mdBook renames these pages, but not the links to them.
        return page.with_name("index.md") if page.name == "README.md" else page

    def convert(self, page: Path) -> None:
        source = self.sources[page]

        def relink(found: re.Match[str]) -> str:
            if found["path"] is None:
                return found[0]
            target = self.page_of((source.parent / found["path"]).resolve())
            return f"]({os.path.relpath(target, page.parent)}{found['anchor'] or ''})"

        self.chapters[page]["content"] = CODE_OR_LINK.sub(relink, source.read_text())


def main() -> None:
    # mdBook first asks whether a renderer is supported, which the exit code 0 confirms.
    if len(sys.argv) == 1:
        _, content = json.load(sys.stdin)
        book = Book(content["items"])
        # The examples are listed in the order of their own page.
        for page in sorted(book.chapters, key=lambda page: page != EXAMPLES):
            book.convert(page)
        json.dump(content, sys.stdout)


if __name__ == "__main__":
    main()
