"""Finds every configuration of a node that the repository ships or documents.

It reads the files of src/packaging by their kind, the packages that build.sh makes, and the code blocks of all pages.
"""

import json
import re
import shlex
import subprocess
import tarfile
import tempfile
import textwrap
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from string import Template

import yaml
from servers import Failure, Json

ROOT = Path(__file__).resolve().parents[2]
PACKAGING = ROOT / "src/packaging"
INSTALL_PAGE = ROOT / "docs/guides/install.md"
# The pages that explain `insecure`.
PAGES_ON_INSECURE = ("docs/guides/security.md", "docs/changelog.md")
CHART_VALUES = ("", "etcd.namespace=config", "tls.enabled=true,tokens.enabled=true")
FOUNDING_PODS = 3

# By their names as flags.
Settings = dict[str, str]


@dataclass
class Node:
    """A process of `tetrarch serve` on the machine 10.0.0.`number`."""

    number: int
    arguments: list[str]
    variables: dict[str, str] = field(default_factory=dict)
    files: dict[str, bytes] = field(default_factory=dict)
    # The first is its host name.
    names: list[str] = field(default_factory=lambda: ["machine"])

    def settings(self) -> Settings:
        flags = settings_of_flags(self.arguments)
        in_file = settings_of_toml(self.files[flags["config"]].decode()) if "config" in flags else {}
        return in_file | settings_of_variables(self.variables) | flags


@dataclass
class Configuration:
    name: str
    nodes: list[Node]
    may_be_insecure: bool = False


def output(*command: str | Path, directory: Path = ROOT) -> str:
    result = subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)
    if result.returncode != 0:
        raise Failure(f"{command}: {result.stderr}")
    return result.stdout


def settings_of_flags(words: list[str]) -> Settings:
    settings = {}
    for word, following in zip(words, [*words[1:], "--"]):
        if word.startswith("--"):
            name, _, value = word.removeprefix("--").partition("=")
            if "=" not in word:
                value = "true" if following.startswith("--") else following
            settings[name] = value
    return settings


def settings_of_variables(variables: dict[str, str]) -> Settings:
    names = [name for name in variables if name.startswith("TETRARCH_")]
    return {name.removeprefix("TETRARCH_").lower().replace("_", "-"): variables[name] for name in names}


def settings_of_toml(text: str) -> Settings:
    settings = {}
    for key, value in tomllib.loads(text).items():
        items = value if isinstance(value, list) else [value]
        texts = [item if isinstance(item, str) else json.dumps(item) for item in items]
        settings[key.replace("_", "-")] = ",".join(texts)
    return settings


def blocks(page: Path, *languages: str) -> list[str]:
    found = re.findall(r"^ *```(\w+)\n(.*?)^ *```$", page.read_text(), re.DOTALL | re.MULTILINE)
    return [textwrap.dedent(text) for language, text in found if language in languages]


def image_node(dockerfile: Path = PACKAGING / "Dockerfile") -> Node:
    node = Node(1, [])
    last_stage = dockerfile.read_text().replace("\\\n", " ").rpartition("\nFROM ")[2]
    for line in last_stage.splitlines():
        instruction, _, rest = line.partition(" ")
        if instruction == "ENV":
            node.variables |= dict(pair.split("=", 1) for pair in shlex.split(rest))
        elif instruction == "CMD":
            node.arguments = json.loads(rest)
    return node


def of_compose(name: str, services: Json) -> Configuration:
    nodes = []
    ports = []
    for number, (service_name, service) in enumerate(services.items(), 1):
        variables = image_node().variables | service.get("environment", {})
        nodes.append(Node(number, service["command"], variables, names=[service_name]))
        ports += service.get("ports", [])
    uses_host_network = any("network_mode" in service for service in services.values())
    is_local = not uses_host_network and all(str(port).startswith("127.0.0.1:") for port in ports)
    return Configuration(name, nodes, may_be_insecure=is_local)


def pod_node(objects: list[Json], stateful_set: Json, ordinal: int) -> Node:
    """Returns the node of a pod, with its variables by the rules of Kubernetes."""
    pod = f"{stateful_set['metadata']['name']}-{ordinal}"
    container = stateful_set["spec"]["template"]["spec"]["containers"][0]
    config_maps = {found["metadata"]["name"]: found["data"] for found in objects if found["kind"] == "ConfigMap"}
    variables = image_node().variables
    for source in container["envFrom"]:
        variables |= config_maps.get(source["configMapRef"]["name"], {})

    def expand(text: str) -> str:
        return re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], text)

    fields = {"metadata.name": pod, "metadata.namespace": "default"}
    for entry in container["env"]:
        if "value" in entry:
            variables[entry["name"]] = expand(entry["value"])
        else:
            variables[entry["name"]] = fields.get(entry["valueFrom"]["fieldRef"]["fieldPath"], "")
    arguments = [expand(argument) for argument in container["args"]]
    return Node(ordinal + 1, arguments, variables, names=[pod, f"{pod}.{stateful_set['spec']['serviceName']}"])


def of_yaml(name: str, text: str) -> Iterator[Configuration]:
    objects = [document for document in yaml.safe_load_all(text) if document]
    for found in objects:
        if "services" in found:
            yield of_compose(name, found["services"])
        elif found.get("kind") == "StatefulSet":
            yield Configuration(name, [pod_node(objects, found, ordinal) for ordinal in range(FOUNDING_PODS)])
        elif re.search(r'"args": \["serve"', json.dumps(found)):
            raise Failure(f"{name} runs a node in a {found.get('kind')}: teach configurations.py to start it")


def of_packaging() -> Iterator[Configuration]:
    for dockerfile in sorted(PACKAGING.rglob("Dockerfile")):
        yield Configuration(str(dockerfile.relative_to(ROOT)), [image_node(dockerfile)])
    charts = sorted(path.parent for path in PACKAGING.rglob("Chart.yaml"))
    for path in sorted(PACKAGING.rglob("*.y*ml")):
        if not any(path.is_relative_to(chart) for chart in charts):
            yield from of_yaml(str(path.relative_to(ROOT)), path.read_text())
    for chart in charts:
        for values in CHART_VALUES:
            text = output("helm", "template", "tetrarch", chart, "--set", f"image.repository=any,{values}")
            yield from of_yaml(f"{chart.relative_to(ROOT)} with {values or 'no values'}", text)


def build_tarball(binary: str, directory: Path) -> Path:
    built = output(PACKAGING / "build.sh", "--quick", "--binary", binary, "--out", directory / "packages")
    return Path(built.splitlines()[0])


def unit_command(unit: str) -> list[str]:
    return re.findall(r"^ExecStart=(.*)", unit, re.MULTILINE)[0].split()


def of_package(tarball: Path) -> Configuration:
    """The Debian package has the same unit and settings."""
    with tempfile.TemporaryDirectory() as directory, tarfile.open(tarball) as archive:
        names = [name for name in archive.getnames() if name.count("/") == 1 and name.endswith((".toml", ".service"))]
        output("tar", "-C", directory, "--strip-components=1", "-xf", tarball, *names)
        arguments = unit_command(Path(directory, "tetrarch.service").read_text())[1:]
        files = {"/etc/tetrarch/tetrarch.toml": Path(directory, "tetrarch.toml").read_bytes()}
    return Configuration("the packages", [Node(1, arguments, files=files)])


def of_init(name: str, binary: str, arguments: list[str], directory: Path) -> Configuration:
    workstation = Path(tempfile.mkdtemp(dir=directory))
    if env_file := settings_of_flags(arguments).get("env-file"):
        (workstation / env_file).write_text("AWS_REGION=eu-central-1\n")
    output(binary, "init", *arguments, directory=workstation)
    nodes = []
    for number, source in enumerate(sorted(workstation.glob("*/node-*")), 1):
        target = "/etc/tetrarch" if (source / "install.sh").exists() else source
        files = {f"{target}/{file.name}": file.read_bytes() for file in source.iterdir()}
        node = Node(number, ["serve", "--config", f"{target}/tetrarch.toml"], files=files)
        node.names.append(node.settings()["advertise"].rpartition(":")[0])
        nodes.append(node)
    return Configuration(name, nodes)


def node_with(number: int, settings: Settings) -> Node:
    return Node(number, ["serve", *(f"--{name}={value}" for name, value in settings.items())])


def single_server() -> Settings:
    """Returns the settings of the install page, for a cluster of one node."""
    return settings_of_toml(blocks(INSTALL_PAGE, "toml")[0]) | {"founders": "1=10.0.0.1:7101"}


def cluster_around(settings: Settings) -> list[Node]:
    """Returns a node with documented settings, and the other nodes that it needs."""
    if "reader" in settings or "10.0.0." in settings.get("join", ""):
        joins = {"join": "https://10.0.0.1:7101", "advertise": "10.0.0.4:7101"} | settings | {"node": "4"}
        joins.pop("founders", None)
        return [node_with(1, single_server()), node_with(4, joins)]
    if "node" in settings and not settings.keys() & {"founders", "join"}:
        # The page has prepared its data directory.
        address = settings["listen"].replace("0.0.0.0", "10.0.0.1")
        return [node_with(1, settings | {"founders": f"{settings['node']}={address}"})]
    nodes = []
    for number in re.findall(r"=10\.0\.0\.(\d+):", settings.get("founders", "")):
        own = {name: value.replace("10.0.0.1", f"10.0.0.{number}") for name, value in settings.items()}
        nodes.append(node_with(int(number), own | {"node": number, "founders": settings["founders"]}))
    return nodes or [node_with(1, settings)]


def command_lines(page: Path) -> list[str]:
    scripts = "".join(blocks(page, "sh", "bash")).replace("\\\n", " ")
    sessions = "".join(blocks(page, "console")).replace("\\\n", " ")
    return scripts.splitlines() + re.findall(r"^\$ (.*)", sessions, re.MULTILINE)


def commands(page: Path, directory: Path) -> Iterator[tuple[list[str], Settings]]:
    """Returns the words of each `tetrarch serve` and `tetrarch init`, and the settings in the variables so far."""
    variables = {"n": "1", "PWD": str(directory)}
    for line in command_lines(page):
        assignments = re.match(r"(?:export )?((?:\w+=[^\s\"'(]+ *)+)(.*)", line)
        assigned = dict(pair.split("=", 1) for pair in assignments[1].split()) if assignments else {}
        if assignments and not assignments[2]:
            variables |= assigned
        for command in re.findall(r"tetrarch ((?:serve|init)\b.*?)(?= *(?:[;&|#]|2?>|$))", line):
            # It may be the end of a quoted script.
            if command.count("'") % 2:
                command = command.removesuffix("'")
            yield shlex.split(Template(command).safe_substitute(variables)), settings_of_variables(variables | assigned)


def of_page(page: Path, binary: str, known: set[str], directory: Path) -> Iterator[Configuration]:
    name = str(page.relative_to(ROOT))
    explains_insecure = name in PAGES_ON_INSECURE
    for number, text in enumerate(blocks(page, "toml"), 1):
        settings = settings_of_toml(text)
        if settings.keys() & known:
            # A block without `data_dir` has lines for the settings of the install page.
            complete = settings if "data-dir" in settings else single_server() | settings
            yield Configuration(f"{name}: TOML block {number}", cluster_around(complete), explains_insecure)
    for (command, *arguments), variables in commands(page, directory):
        flags = settings_of_flags(arguments)
        title = f"{name}: {command} {shlex.join(arguments)}"
        if command == "init" and "add" not in flags:
            yield of_init(title, binary, arguments, directory)
        # A settings file comes from a package, from `init` or from a TOML block.
        elif command == "serve" and not flags.keys() & {"config", "check", "print-config", "help"}:
            settings = {setting: value for setting, value in variables.items() if setting in known} | flags
            yield Configuration(title, cluster_around(settings), explains_insecure)


def find_all(binary: str, directory: Path) -> Iterator[Configuration]:
    sample = output(binary, "serve", "--print-config")
    known = {key.replace("_", "-") for key in re.findall(r"^#(\w+) = ", sample, re.MULTILINE)}
    sample_node = Node(1, ["serve", "--config", "/sample.toml"], {"HOME": "/root"}, {"/sample.toml": sample.encode()})
    yield Configuration("the sample file", [sample_node])
    yield of_package(build_tarball(binary, directory))
    yield from of_packaging()
    for page in [ROOT / "README.md", *sorted(ROOT.glob("docs/**/*.md"))]:
        yield from of_page(page, binary, known, directory)
