"""Builds the Spring projects outside the source tree, and unpacks them so that they start quickly."""

import hashlib
import pathlib
import shutil
import subprocess
import zipfile

from .process import ROOT, WORK, environment_with

EXAMPLE = ROOT / "examples/spring"
# The tests run many JVMs for a short time, so starting quickly matters more than running fast.
JVM_OPTIONS = ("-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xverify:none")

CURRENT_TRAIN = "2026"
# What each release train changes in pom.xml: the versions of Boot, Spring Cloud and Spring Cloud Alibaba.
TRAINS = {
    CURRENT_TRAIN: {},
    "2025": {">4.2.0<": ">3.5.16<", ">2026.0.0<": ">2025.0.0<", ">2025.1.0.0<": ">2025.0.0.0<"},
}


class Build:
    def __init__(self, profiles: str = "", train: str = CURRENT_TRAIN, source: pathlib.Path = EXAMPLE) -> None:
        self.profiles = profiles
        self.train = train
        self.source = source
        self.directory = WORK / "spring" / f"{profiles or source.name}-{train}"

    def update(self) -> None:
        pom = (self.source / "pom.xml").read_text()
        for current, replacement in TRAINS[self.train].items():
            assert current in pom, f"pom.xml no longer contains {current}"
            pom = pom.replace(current, replacement)

        sources = [path.read_text() for path in sorted(self.source.glob("src/**/*.java"))]
        stamp = self.directory / hashlib.sha256("".join([pom, *sources]).encode()).hexdigest()
        if stamp.exists():
            return

        shutil.rmtree(self.directory, ignore_errors=True)
        shutil.copytree(self.source / "src/main/java", self.directory / "src/main/java")
        (self.directory / "pom.xml").write_text(pom)
        self._package()
        stamp.touch()

    def _package(self) -> None:
        profiles = [f"-P{self.profiles}"] if self.profiles else []
        environment = environment_with({"MAVEN_OPTS": " ".join(JVM_OPTIONS)})
        words = ["mvn", "--batch-mode", "--quiet", *profiles, "package"]
        subprocess.run(words, cwd=self.directory, env=environment, check=True)

        (jar,) = self.directory.glob("target/*.jar")
        with zipfile.ZipFile(jar) as archive:
            archive.extractall(self.directory / "unpacked")
        jar.unlink()

    def java(self, *options: str) -> list[str]:
        """Returns the command that starts the application, with more options for the JVM."""
        unpacked = self.directory / "unpacked/BOOT-INF"
        class_path = f"{self.source}/src/main/resources:{unpacked}/classes:{unpacked}/lib/*"
        return ["java", *JVM_OPTIONS, *options, "-cp", class_path, "example.Application"]
