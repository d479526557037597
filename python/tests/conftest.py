import os
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import trustme
from support import TOKEN, Certificates, Processes

from anabranch import Client


@pytest.fixture(scope="session", autouse=True)
def environment(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    """Gives all apps and services one token, and keeps them out of the user's home directory."""
    with pytest.MonkeyPatch.context() as patch:
        patch.delenv("ANABRANCH_TOKEN", raising=False)
        patch.setenv("ANABRANCH_FUNCTION_TOKEN", TOKEN)
        patch.setenv("XDG_STATE_HOME", str(tmp_path_factory.mktemp("state")))
        yield


@pytest.fixture(scope="session")
def binary() -> str:
    path = os.environ.get("ANABRANCH_BIN")
    if not path:
        pytest.skip("set ANABRANCH_BIN to the path of the `anabranch` command")
    return os.path.abspath(path)


@pytest.fixture
def serve(binary: str, serve_workflows: Callable[..., Client]) -> Callable[..., Client]:
    """The package's own fixture, unless the test is skipped for lack of the command."""
    return serve_workflows


@pytest.fixture
def processes(binary: str, tmp_path: Path) -> Iterator[Processes]:
    with closing(Processes(binary, tmp_path)) as started:
        yield started


@pytest.fixture(scope="session")
def tls(tmp_path_factory: pytest.TempPathFactory) -> Certificates:
    directory = tmp_path_factory.mktemp("tls")
    files = Certificates(directory / "authority.pem", directory / "certificate.pem", directory / "key.pem")
    authority = trustme.CA()
    issued = authority.issue_cert("127.0.0.1")
    authority.cert_pem.write_to_path(str(files.authority))
    issued.cert_chain_pems[0].write_to_path(str(files.certificate))
    issued.private_key_pem.write_to_path(str(files.key))
    return files
