"""`leveret check --waiting` finds ordered jobs that new jobs would overtake, also if no worker has ever run."""
# ruff: noqa: F811 - a fixture of another module

import pytest
from system.workers.test_deployments import burst, mail, problems, site  # noqa: F401 - a fixture

pytestmark = pytest.mark.more

STAYS = "\n@app.task(ordered=True, key='to')\ndef stays(to): pass\n"


@pytest.mark.parametrize(
    ("site", "kind"),
    [("sqlite", "strict"), ("sqlite", True), ("postgresql", "strict"), ("rabbitmq+store", "strict")],
    indirect=["site"],
)
def test_another_key_or_queue_is_a_problem_and_the_same_key_in_other_words_is_none(site, kind):
    def version(settings):
        return site(mail(f"ordered={kind!r}, {settings}", "to, tenant='acme'") + STAYS)

    version("key='to'").mail.send_many([("Ann",), ("Ann",), ('é\t"' * 200,)])
    assert problems(version("key=lambda to: f'{to}'")) == []
    assert problems(version("key=lambda to: to.replace('Ann', 'bob')")) == [("order_not_kept", 2)]
    assert problems(version("key='to', queue='new'")) == [("order_not_kept", 3)]


def test_a_key_gets_the_arguments_with_their_types_also_for_a_job_that_sleeps(site):
    def version(key):
        code = "import dataclasses\n@dataclasses.dataclass\nclass To: name: str; tenant: int\n"
        body = "leveret.current_job().sleep('a while', 3600)"
        return site(code + mail(f"ordered='strict', key=lambda to: {key}", "to: To", body))

    old = version("to.name")
    old.mail.send(old.To("ann", 7))
    burst(old)
    assert [problems(version(key)) for key in ("to.name", "to.missing", "to.tenant")] == [
        [],
        [],
        [("order_not_kept", 1)],
    ]


def test_a_queue_that_the_sender_has_chosen_is_no_problem_if_the_task_is_known_to_stay(site):
    code = site(mail("ordered='strict', key='to', queue='mail'") + STAYS)
    burst(code)
    code.mail.options(queue="default").send("ann")
    assert problems(code) == []
