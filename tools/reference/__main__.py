"""Writes every generated file."""

from tools.reference import FILES, ROOT

for name, generate in FILES.items():
    (ROOT / name).write_text(generate(), encoding="utf-8")
