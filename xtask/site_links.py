"""A preprocessor for mdBook. The site has no sources, so links to other files of the repository become their paths."""

import json
import re
import sys

if sys.argv[1:2] != ["supports"]:
    _, book = json.load(sys.stdin)

    def plain(link):
        text, path = link.groups()
        return text if path in text else f"{text} (`{path}`)"

    print(re.sub(r"\[([^][]+)\]\(\.\./(?:\.\./|(?=docs/))([^)]+)\)", plain, json.dumps(book)))
