"""pydantic's models as arguments and results: what is sent reads back equal, or is refused."""

from __future__ import annotations

from typing import TYPE_CHECKING

import leveret
import pydantic
import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator


class User(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(extra="forbid", serialize_by_alias=True)

    user_name: str = pydantic.Field(alias="userName")
    mail: str = pydantic.Field(default="none", serialization_alias="MAIL")
    tags: pydantic.Json[list[str]] = pydantic.Field(default=[])

    @pydantic.computed_field
    def greeting(self) -> str:
        return f"Hi {self.user_name}"


class Login(pydantic.BaseModel):
    password: pydantic.SecretStr


class Plain(Login):
    @pydantic.field_serializer("password", when_used="json")
    def _plain(self, password: pydantic.SecretStr) -> str:
        return password.get_secret_value()


class Noted(Plain):
    note: str


class Team(pydantic.BaseModel):
    logins: list[Login]


@pytest.fixture
def app() -> Iterator[leveret.App]:
    with leveret.App("memory://pydantic") as opened:
        yield opened


def test_models_read_back_equal_as_arguments_and_results(app: leveret.App) -> None:
    got: list[User | Plain] = []

    @app.task(max_retries=0)
    def keep(user: User, login: Plain) -> list[User | Plain]:
        got.extend([user, login])
        return got

    sent = [User(userName="Ann", mail="a@example", tags='["x"]'), Plain(password=pydantic.SecretStr("hush"))]
    job = keep.send(*sent)
    foreign = app.send_task("keep", [{"userName": "Bob"}, {"password": "hush"}])
    app.worker().run_until_idle(30)
    assert got[:2] == job.result(0) == sent
    assert foreign.result(0)[2] == User(userName="Bob")


def test_a_text_that_looks_like_a_lost_secret_is_none(app: leveret.App) -> None:
    @app.task
    def note(login: Noted) -> str:
        return login.note + login.password.get_secret_value()

    with app.worker():
        assert note.send(Noted(note="*" * 10, password=pydantic.SecretStr("hush"))).result(60) == "**********hush"


def test_a_secret_that_would_be_lost_is_refused_by_name(app: leveret.App) -> None:
    def fail() -> Team:
        return Team(logins=[Login(password=pydantic.SecretStr("hush"))])

    def take(_team: Team) -> None:
        raise AssertionError

    task = app.task(fail)
    with pytest.raises(
        TypeError, match=r'cannot send "take": args\[0\]: Team\.logins\.0\.password is a secret'
    ) as caught:
        app.task(take).send(fail())
    assert "hush" not in str(caught.value)
    job = task.send()
    app.worker().run_until_idle(30)
    with pytest.raises(leveret.JobDead, match=r"bad_result: result: .*Team\.logins\.0\.password is a secret"):
        job.result(0)
