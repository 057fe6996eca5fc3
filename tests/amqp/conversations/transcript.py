"""Writes frames as lines that do not depend on the broker or the run."""

import os
import re
import zlib

from .wire import Typed

GENERATED = re.compile(r"(amq\.gen-|amq\.ctag-|amq\.rabbitmq\.reply-to\.).+")
MAX_SHOWN_CHARACTERS = 60


class Transcript:
    """In a script and in its lines, `$` stands for a prefix that makes names unique to this conversation."""

    def __init__(self):
        self.prefix = f"t{os.urandom(4).hex()}-"
        self.lines = []

    def expand(self, value):
        match value:
            case str():
                return value.replace("$", self.prefix)
            case dict():
                return {name: self.expand(item) for name, item in value.items()}
            case list():
                return [self.expand(item) for item in value]
            case _:
                return value

    def add(self, heading, fields=None):
        shown = [self.show_field(name, value) for name, value in (fields or {}).items() if value is not False]
        self.lines.append(" ".join([heading, *shown]))

    def show_field(self, name, value):
        if name == "text":
            # Only the error's name and the first word of the reason are compared.
            value = " ".join(value.split()[:3])

        return name if value is True else f"{name}={self.show(value)}"

    def show(self, value):
        match value:
            case Typed("S" | "F" | "A", inner):
                return self.show(inner)
            case Typed(letter, inner):
                return f"{letter}:{self.show(inner)}"
            case dict():
                return "{" + ", ".join(self.show_entry(*entry) for entry in sorted(value.items())) + "}"
            case list():
                return "[" + ", ".join(map(self.show, value)) + "]"
            case str():
                return self.show_text(GENERATED.sub(r"\1*", value.replace(self.prefix, "$")))
            case _:
                return repr(value)

    def show_entry(self, name, value):
        is_time = name == "time" and isinstance(value, Typed)
        return f"{ascii(name)[1:-1]}: {f'{value.letter}:*' if is_time else self.show(value)}"

    def show_text(self, text):
        if len(text) <= MAX_SHOWN_CHARACTERS:
            return ascii(text)

        return f"<{len(text)} characters, CRC {zlib.crc32(ascii(text).encode()):08x}>"
