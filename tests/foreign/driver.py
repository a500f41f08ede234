"""Run one test of a Python program: its path, the test, and the ports of all nodes are the arguments."""

import asyncio
import importlib.util
import inspect
import sys
from pathlib import Path

path, test, *ports = sys.argv[1:]
sys.path.append(str(Path(__file__).parent / "shared"))
importlib.import_module("racing").PORTS.extend(map(int, ports))
spec = importlib.util.spec_from_file_location("program", path)
program = importlib.util.module_from_spec(spec)
sys.modules["program"] = program
spec.loader.exec_module(program)


async def await_result(result):
    return await result


program.setup(int(ports[0]))
result = getattr(program, test)()
if inspect.isawaitable(result):
    asyncio.run(await_result(result))
