"""Four generators make working clients from a node's /openapi.json.

Each program in `generated/` reads, writes, merges and deletes with its client, and exits with 0 if all its checks pass.
"""

import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.foreign.installing import install_packages, java_class_path, java_command, run_checked
from tests.support.processes.local_clusters import three_nodes

pytestmark = [pytest.mark.integration, pytest.mark.foreign]

PROGRAMS = Path(__file__).parent / "generated"
TYPESCRIPT_PACKAGES = "openapi-typescript@7.13.0 openapi-fetch@0.17.0 typescript@5.9.3 @types/node@26.6.13"
"""openapi-typescript needs TypeScript 5."""


@pytest.fixture(scope="module")
def url() -> Iterator[str]:
    with three_nodes() as cluster:
        yield cluster.http_url


def test_openapi_python_client_makes_a_working_client(url: str, tmp_path: Path) -> None:
    programs = install_packages("openapi-python-client==0.29.1", for_node=False) / "bin"
    (tmp_path / "config.json").write_text('{"post_hooks": []}')  # The default hooks only format the code.
    options = ["--config", "config.json", "--meta", "none", "--output-path", "api", "--fail-on-warning"]
    run_checked(
        programs / "openapi-python-client", "generate", "--url", f"{url}/openapi.json", *options, folder=tmp_path
    )
    run_checked(programs / "python", shutil.copy(PROGRAMS / "client.py", tmp_path), url)


@pytest.mark.needs("npm")
def test_openapi_typescript_makes_a_working_client(url: str, tmp_path: Path) -> None:
    modules = install_packages(TYPESCRIPT_PACKAGES, for_node=True) / "node_modules"
    (tmp_path / "node_modules").symlink_to(modules)
    program = shutil.copy(PROGRAMS / "client.ts", tmp_path / "client.mts")
    run_checked(modules / ".bin" / "openapi-typescript", f"{url}/openapi.json", "-o", tmp_path / "api.d.ts")
    options = ["--noEmit", "--strict", "--skipLibCheck", "--module", "nodenext", "--target", "esnext"]
    run_checked(modules / ".bin" / "tsc", *options, program, folder=tmp_path)
    run_checked("node", program, url)


@pytest.mark.needs("go")
def test_oapi_codegen_makes_a_working_client(url: str, tmp_path: Path) -> None:
    shutil.copytree(PROGRAMS / "go", tmp_path, dirs_exist_ok=True)
    (tmp_path / "api").mkdir()
    options = ["-generate", "types,client", "-package", "api", "-o", "api/api.go"]
    run_checked("go", "tool", "oapi-codegen", *options, f"{url}/openapi.json", folder=tmp_path)
    run_checked("go", "run", ".", url, folder=tmp_path)


@pytest.mark.needs("mvn", "java")
@pytest.mark.parametrize("library", ["okhttp-gson", "native"])
def test_openapi_generator_makes_a_working_java_client(url: str, tmp_path: Path, library: str) -> None:
    generator = [*java_command(PROGRAMS / "java_generator"), "org.openapitools.codegen.OpenAPIGenerator", "generate"]
    options = ["-g", "java", "--library", library, "-p", "useJakartaEe=true", "-i", f"{url}/openapi.json"]
    run_checked(*generator, *options, "--global-property", "apiDocs=false,modelDocs=false", folder=tmp_path)
    libraries, sources = java_class_path(PROGRAMS), (tmp_path / "src" / "main").rglob("*.java")
    run_checked("javac", "-J-XX:TieredStopAtLevel=1", "-cp", libraries, "-d", tmp_path, *sources)
    options = ["-ea", "-XX:TieredStopAtLevel=1", f"-Djava.io.tmpdir={tmp_path}", "-cp", f".:{libraries}"]
    run_checked("java", *options, PROGRAMS / "Client.java", library, url, folder=tmp_path)
