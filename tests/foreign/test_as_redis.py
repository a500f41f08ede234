"""Software that needs one Redis server works with `--as-redis`, unchanged, while its clients use three nodes.

Each program in `as_redis/` gets the three ports, and exits with 0 if all its checks pass.
"""

import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest

from tests.foreign.installing import install_packages, java_class_path, java_command, run_checked
from tests.support.processes.local_clusters import ports_of, three_nodes

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

PROGRAMS = Path(__file__).parent / "as_redis"
run_command = partial(run_checked, folder=PROGRAMS)
SOCKET_IO = (
    "@socket.io/redis-adapter@8.3.0 @socket.io/redis-streams-adapter@0.3.1 socket.io@4.8.4 socket.io-client@4.8.4 "
    "redis@6.4.0"
)
LANGCHAIN_PACKAGES = (
    "langchain-community==0.4.2 redis==8.2.1 aiohttp==3.14.5 httpx-sse==0.4.3 langchain-classic==1.1.0 "
    "langchain-core==1.9.9 langsmith==0.19.0 numpy==2.6.0 pydantic-settings==2.17.1 PyYAML==6.0.5 requests==2.34.2 "
    "SQLAlchemy==2.1.11 tenacity==9.3.0 aiohappyeyeballs==2.7.1 aiosignal==1.4.0 anyio==4.17.0 attrs==26.2.0 "
    "certifi==2026.10.19.post1 charset-normalizer==3.5.3 distro==1.9.0 frozenlist==1.8.0 httpx==0.29.0 "
    "httpcore==1.0.9 httpx2==2.19.0 httpcore2==2.19.0 idna==3.22 jsonpatch==1.49 jsonpointer==3.14 "
    "langchain-protocol==0.0.22 langchain-text-splitters==1.2.0 meteorjson==3.13.0 multidict==7.3.0 packaging==26.4 "
    "propcache==0.5.4 pydantic==2.14.4 pydantic_core==2.50.5 python-dotenv==1.2.5 requests-toolbelt==1.0.0 "
    "typing_extensions==4.16.0 typing-inspection==0.4.5 urllib3==2.8.1 uuid_utils==1.3.0 websockets==17.4 "
    "xxhash==4.1.0 yarl==1.25.1 zstandard==0.26.0 sniffio==1.3.1 annotated-types==0.9.0 truststore==0.10.5 "
    "h11==0.16.0 "
)


@pytest.fixture(scope="module")
def ports() -> Iterator[list[str]]:
    with three_nodes(as_redis=True) as cluster:
        yield list(map(str, ports_of(cluster)))


@pytest.mark.needs("npm")
@pytest.mark.parametrize(
    ("program", "packages"), [("bull.mjs", "bull@4.16.5"), ("socket_io.mjs", SOCKET_IO)], ids=["bull", "socket_io"]
)
def test_node_js_libraries_work_with_as_redis(ports: list[str], program: str, packages: str) -> None:
    # Node.js looks for modules beside the program.
    run_command("node", shutil.copy(PROGRAMS / program, install_packages(packages, for_node=True)), *ports)


def test_langchain_works_with_as_redis(ports: list[str]) -> None:
    run_command(
        install_packages(LANGCHAIN_PACKAGES, for_node=False) / "bin" / "python", "-I", "langchain_store.py", *ports
    )


def test_the_client_side_cache_of_redis_py_works(ports: list[str]) -> None:
    run_command(install_packages("redis==8.2.1", for_node=False) / "bin" / "python", "-I", "redis_py_cache.py", *ports)


@pytest.mark.needs("mvn", "java")
def test_redisson_listeners_receive_their_events(ports: list[str]) -> None:
    run_command(*java_command(PROGRAMS.with_name("queues")), "MapCache.java", *ports)


@pytest.mark.needs("go")
def test_rueidis_works_with_as_redis(ports: list[str]) -> None:
    run_command("go", "run", ".", *ports, folder=PROGRAMS / "rueidis")


@pytest.mark.needs("go")
def test_centrifuge_receives_every_offset_in_order(ports: list[str]) -> None:
    run_command("go", "run", ".", *ports, folder=PROGRAMS / "centrifuge")


@pytest.mark.needs("mvn", "java")
def test_spring_session_works_with_as_redis(ports: list[str], tmp_path: Path) -> None:
    folder = PROGRAMS / "spring"
    libraries = java_class_path(folder)
    # Spring reads the class files of a configuration, so the program cannot run from its source.
    run_command("javac", "-cp", libraries, "-d", tmp_path, "Sessions.java", folder=folder)
    run_command("java", "-XX:TieredStopAtLevel=1", "-cp", f"{tmp_path}:{libraries}", "Sessions", *ports)
