"""The same app under ASGI, AWS Lambda and the Functions Framework.

The Lambda events have the documented formats. They have not come from AWS.
"""

import base64
import json
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import flask
import functions_framework
import pytest
from support import EXAMPLES, free_port, served

from anabranch import App, Context

REQUEST = json.dumps({"version": 2, "function": "echo", "key": "run", "arguments": "é", "steps": []})
RESPONSE = {"version": 2, "performed": None, "commands": [{"do": "return", "value": "é"}]}


def echo(_ctx: Context, text: str) -> str:
    return text


def echo_app(**token: Any) -> App:
    app = App("echo", **token)
    app.function(echo)
    return app


def function_url_event(token: str, body: str = REQUEST, method: str = "POST") -> dict[str, Any]:
    """Payload format 2.0, of function URLs and HTTP APIs."""
    return {
        "version": "2.0",
        "routeKey": "$default",
        "rawPath": "/",
        "rawQueryString": "",
        "headers": {"authorization": f"Bearer {token}", "content-type": "application/json"},
        "requestContext": {
            "http": {"method": method, "path": "/", "protocol": "HTTP/1.1"},
            "stage": "$default",
        },
        "body": body,
        "isBase64Encoded": False,
    }


def rest_api_event(token: str) -> dict[str, Any]:
    """Payload format 1.0, of REST APIs."""
    return {
        "resource": "/",
        "path": "/",
        "httpMethod": "POST",
        "headers": {"Authorization": f"Bearer {token}"},
        "multiValueHeaders": {"Authorization": [f"Bearer {token}"]},
        "queryStringParameters": None,
        "requestContext": {"httpMethod": "POST", "stage": "prod"},
        "body": base64.b64encode(REQUEST.encode()).decode(),
        "isBase64Encoded": True,
    }


def status(app: App, event: dict[str, Any]) -> Any:
    return app.lambda_handler()(event, None)["statusCode"]


@pytest.mark.parametrize("event", [function_url_event("secret"), rest_api_event("secret")])
def test_lambda(event: dict[str, Any]) -> None:
    response = echo_app(token="secret").lambda_handler()(event, None)
    assert (response["statusCode"], response["isBase64Encoded"]) == (200, False)
    assert response["headers"]["content-type"] == "application/json"
    assert json.loads(response["body"]) == RESPONSE
    assert status(echo_app(token="other"), event) == 401
    assert status(echo_app(token="secret"), {**event, "headers": None}) == 401


def test_bad_requests() -> None:
    app = echo_app(token="secret")
    assert status(app, function_url_event("sécret")) == 401
    assert status(app, function_url_event("secret", method="GET")) == 405
    assert status(app, function_url_event("secret", REQUEST.replace("echo", "other"))) == 404
    for body in ("", "[]", "{", '{"key": "run", "arguments": 1, "steps": []}'):
        assert status(app, function_url_event("secret", body)) == 400


def test_a_token_file_is_read_again(tmp_path: Path) -> None:
    file = tmp_path / "token"
    app = echo_app(token_file=file)
    assert status(app, function_url_event("first")) == 503
    file.write_text("first\n")
    assert status(app, function_url_event("first")) == 200
    file.write_text("second\n")
    assert [status(app, function_url_event(token)) for token in ("first", "second")] == [401, 200]
    file.write_text("")
    assert status(app, function_url_event("")) == 503


def test_an_app_without_a_token_expects_the_local_one(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.delenv("ANABRANCH_FUNCTION_TOKEN")
    monkeypatch.setenv("HOME", str(tmp_path))
    app = echo_app()
    for variable, state in [(tmp_path / "state", "state"), ("", ".local/state")]:
        monkeypatch.setenv("XDG_STATE_HOME", str(variable))
        refused = app.lambda_handler()(function_url_event("local"), None)
        assert refused["statusCode"] == 401 and "ANABRANCH_FUNCTION_TOKEN" in refused["body"]
        # This fails if the app has created the directory.
        (tmp_path / state / "anabranch").mkdir(parents=True)
        (tmp_path / state / "anabranch/function-token").write_text("local\n")
        assert [status(app, function_url_event(token)) for token in ("local", "other", "")] == [200, 401, 401]
    assert status(echo_app(token="own"), function_url_event("local")) == 401


def test_an_insecure_app_needs_no_token() -> None:
    assert status(echo_app(insecure=True), {**function_url_event(""), "headers": None}) == 200
    with pytest.raises(ValueError, match="insecure"):
        echo_app(insecure=True, token="secret")


@pytest.mark.parametrize("options", [{"token": "secret"}, {"insecure": True}])
def test_requests_of_web_pages_are_refused_on_every_platform(options: dict[str, Any]) -> None:
    app, port = echo_app(**options), free_port()
    headers = {"Authorization": "Bearer secret", "Origin": "null"}
    assert status(app, {**rest_api_event("secret"), "headers": headers}) == 403
    assert (
        app.cloud_function()(flask.Request.from_values(method="POST", headers=headers, data=REQUEST))[1]
        == 403
    )
    with served(app, port), closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("POST", "/", REQUEST, headers)
        assert connection.getresponse().status == 403


def test_asgi() -> None:
    port = free_port()
    with served(echo_app(token="secret"), port), closing(HTTPConnection("127.0.0.1", port)) as connection:
        connection.request("POST", "/", REQUEST + " " * 1_000_000, {"Authorization": "Bearer secret"})
        assert json.load(connection.getresponse()) == RESPONSE
        connection.request("POST", "/", REQUEST)
        assert connection.getresponse().status == 401


def test_functions_framework(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ANABRANCH_FUNCTION_TOKEN", "secret")
    client = functions_framework.create_app("main", str(EXAMPLES / "travel" / "hotel.py")).test_client()
    request = {"version": 2, "function": "hotel.offer", "key": "run", "arguments": {"Ritz": 3}, "steps": []}
    response = client.post("/", json=request, headers={"Authorization": "Bearer secret"})
    assert response.json["commands"] == [{"do": "add", "table": "free", "key": "Ritz", "amount": 3}]
    assert client.post("/", json=request).status_code == 401
