"""Helpers that damage the files of a store."""

from pathlib import Path


def damage_file(file: Path, how: str, place: float = 0.5) -> None:
    content = bytearray(file.read_bytes())
    at = int(len(content) * place)
    content[at] ^= 1
    if how == "delete":
        file.unlink()
    else:
        file.write_bytes(content[:at] if how == "cut" else content)
