"""Run one test of a Python program: its path, the test, and the port of a Quorate node are the arguments."""

import asyncio
import importlib.util
import inspect
import sys

path, test, port = sys.argv[1:]
spec = importlib.util.spec_from_file_location("program", path)
program = importlib.util.module_from_spec(spec)
sys.modules["program"] = program
spec.loader.exec_module(program)


async def await_result(result):
    return await result


program.setup(int(port))
result = getattr(program, test)()
if inspect.isawaitable(result):
    asyncio.run(await_result(result))
