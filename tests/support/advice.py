"""Finds the calls and commands that the texts of the source advise, and says which of them cannot work.

A value that a message fills in is read as `VALUE`. In a call, `…` or `...` stands for any further arguments.
"""

import ast
import inspect
import pkgutil
import re
from functools import cache

import click
import leveret
import leveret.celery
import leveret.celery.result
import leveret.testing
from leveret.cli import root

from support.paths import ROOT

TASKS = (leveret.Task, leveret.BatchTask, leveret.Sender)
OWNERS = {
    "app": (leveret.App,),
    "engine": (leveret.testing.Engine,),
    "job": (leveret.Job, leveret.CurrentJob),
    "jobs": (leveret.Jobs,),
    "task": TASKS,
    "TASK": TASKS,
    "VALUE": (*TASKS, leveret.CurrentJob),
    "current_job()": (leveret.CurrentJob,),
    "options()": (leveret.Sender,),
    "send()": (leveret.Job,),
    "start()": (leveret.Children,),
}
"""What messages mean by the name before a dot. Calls on other names belong to other libraries."""
CELERYS_OWNERS = OWNERS | {
    "app": (leveret.celery.Celery,),
    "leveret": (leveret.App,),  # app.leveret
    "result": (leveret.celery.result.AsyncResult,),
    "self": (leveret.celery.Task,),
    "task": (leveret.celery.Task,),
}
WITHOUT_OWNER = {"App": leveret, "Engine": leveret.testing, "options": leveret.Task} | {
    name: leveret for name in leveret.__all__ if name.islower()
}
"""Where the names are that messages call without a dot."""

ARGUMENTS = r"\((?:[^()]|\((?:[^()]|\([^()]*\))*\))*\)"
CALLS = re.compile(rf"(?<![\w.:])[A-Za-z_]\w*(?:(?:\.\w+)*{ARGUMENTS})+")
COMMANDS = re.compile(r"(?<![\w./-])leveret(?=((?: (?:'[^']*'|[^\s`;()\"]+))+))")
FLAG = re.compile(r"(?<![\w-])--[a-z][a-z-]*[a-z]\b")
CPP_TOKENS = re.compile(r"""//.*|'(?:\\.|[^'\\])'|"((?:\\.|[^"\\\n])*)\"""")


def python_texts(source):
    """Yield the line and the text of each string but docstrings."""
    nodes = [ast.parse(source)]
    while nodes:
        match node := nodes.pop():
            case ast.Expr(ast.Constant()):
                pass
            case ast.JoinedStr(parts):
                yield node.lineno, "".join(part.value if isinstance(part, ast.Constant) else "VALUE" for part in parts)
                nodes += [part for part in parts if not isinstance(part, ast.Constant)]
            case ast.Constant(str(text)):
                yield node.lineno, re.sub(r"%[sd]|%\(\w+\)s|\{\d?\}", "VALUE", text)
            case _:
                nodes += ast.iter_child_nodes(node)


def cpp_texts(source):
    """Yield the line and the text of each string, joined with those that follow it directly or by `+`."""
    literals = [each for each in CPP_TOKENS.finditer(source) if each[1] is not None]
    text = ""
    for literal, following in zip(literals, [*literals[1:], None], strict=False):
        gap = source[literal.end() : following and following.start()].strip()
        text += literal[1].replace('\\"', '"').replace("\\n", "\n").replace("%s", "VALUE")
        text += "VALUE" * gap.startswith("+")
        if not re.fullmatch(r"(\+[^;]*\+)?", gap):
            yield source.count("\n", 0, literal.start()) + 1, text
            text = ""


def _candidates(function, owners):
    """Return what a called name may stand for, each with its owner. None if it is not Leveret's."""
    name = ast.unparse(function)
    if isinstance(function, ast.Name):
        return [(owner, getattr(owner, name))] if (owner := WITHOUT_OWNER.get(name)) else None
    if not isinstance(function, ast.Attribute) or "VALUE" in function.attr:
        return None
    if re.fullmatch(r"leveret(\.\w+)+", name):
        try:
            return [(leveret, pkgutil.resolve_name(name))]
        except AttributeError:
            return []
    classes = owners.get(re.sub(ARGUMENTS, "()", ast.unparse(function.value)).rpartition(".")[2])
    return classes and [(each, getattr(each, function.attr)) for each in classes if hasattr(each, function.attr)]


def _mismatch(call, owner, function):
    """Return why a function does not take the arguments of a call, or None."""
    if not callable(function):
        return "it is no function"
    signature = inspect.signature(function)
    given = [each for each in call.args if ast.unparse(each) not in {"...", "VALUE"}]
    bind = signature.bind if given == call.args else signature.bind_partial
    this = [owner] if inspect.isclass(owner) and inspect.isfunction(function) else []
    try:
        bound = bind(*this, *given, **{each.arg: each for each in call.keywords if each.arg not in {None, "VALUE"}})
    except TypeError as error:
        return str(error)
    for name, value in bound.arguments.items():
        if settings := re.fullmatch(r"Unpack\[(\w+)\]", str(signature.parameters[name].annotation)):
            known = getattr(leveret, settings[1]).__annotations__
            return next((f"{key} is none of {settings[1]}" for key in value if key not in known), None)
    return None


def calls_in(text, owners=OWNERS):
    """Yield each call of Leveret in a text, and what is wrong with it or None."""
    for code in CALLS.findall(text.replace("…", "...").partition("SELECT ")[0]):
        try:
            tree = ast.parse(code)
        except SyntaxError:
            continue  # SQL, C++ or a signature
        for call in ast.walk(tree):
            if isinstance(call, ast.Call) and (candidates := _candidates(call.func, owners)) is not None:
                reasons = [_mismatch(call, *each) for each in candidates] or ["no such function"]
                yield ast.unparse(call), reasons[0] if all(reasons) else None


def _options(command):
    options = [each for each in command.get_params(click.Context(command)) if isinstance(each, click.Option)]
    return {name: each for each in options for name in (*each.opts, *each.secondary_opts)}


@cache
def _subcommands(command):
    context = click.Context(command)
    names = command.list_commands(context) if isinstance(command, click.Group) else ()
    return {name: command.get_command(context, name) for name in names}


def all_flags(command=root):
    """Return the options of all commands."""
    return set(_options(command)).union(*map(all_flags, _subcommands(command).values()))


PROSE = {
    "&&",
    ">>",
    "--",
    "and",
    "as",
    "does",
    "for",
    "if",
    "in",
    "is",
    "needs",
    "of",
    "on",
    "or",
    "that",
    "to",
    "with",
}
"""Words at which a sentence goes on after a command."""


def _command_words(text):
    for word in re.findall(r"'[^']*'|\S+", text):
        if word in PROSE:
            return
        yield re.sub(r"(?<=[a-z])VALUE$", "", word.rstrip(".,:"))
        if word.endswith((".", ",", ":")):
            return


def _usage_error(command, words):
    """Return why a command does not take these words, or None. Without words, it is only mentioned."""
    options, given, values = _options(command), set(), []
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    while words:
        word, *words = words
        if word in _subcommands(command):
            return _usage_error(_subcommands(command)[word], words)
        if word.startswith("-"):
            name, equals, value = word.partition("=")
            if (option := options.get(name)) is None:
                return f"no option {name}"
            given.add(option)
            if words and not (option.is_flag or equals):
                value, *words = words
            if isinstance(option.type, click.Choice) and value.islower() and value not in option.type.choices:
                return f"{name} does not take {value}"
        elif isinstance(command, click.Group):
            return None if word.isupper() or command.invoke_without_command else f"no command {word}"
        else:
            values.append(word)
    return _wrong_count(command, arguments, given, values)


def _wrong_count(command, arguments, options, values):
    """Return what a command lacks or has too much of, or None. Lowercase words may be values or prose."""
    certain = [each for each in values if not re.fullmatch(r"[A-Z]?[a-z']+", each)]
    if all(each.nargs > 0 for each in arguments) and len(certain) > len(arguments):
        return f"too many arguments: {certain[-1]}"
    missing = [each for each in command.params if each.required and each not in {*options, *arguments[: len(values)]}]
    return f"{missing[0].opts[0]} is missing" if certain and missing else None


def commands_in(text):
    """Yield each `leveret …` of a text, and what is wrong with it or None."""
    for found in COMMANDS.findall(text):
        words = list(_command_words(found))
        yield " ".join(["leveret", *words]), _usage_error(root, words)


@cache
def _public_cpp_names():
    code = (CPP_TOKENS.sub("", file.read_text()) for file in ROOT.glob("include/**/*.hpp"))
    return set(re.findall(r"\w+", " ".join(code)))


def cpp_names_in(text):
    """Yield each `leveret::name` of a text, and what is wrong with it or None."""
    for name in re.findall(r"\bleveret::(\w+)", text):
        yield f"leveret::{name}", None if name in _public_cpp_names() else "no public header has it"
