#!/usr/bin/env bash
# Installs Spring Cloud's Eureka server and Netflix's client in target/eureka, for the chaos suite. It needs a JDK,
# version 17 or later, and Maven.
set -euo pipefail
cd "$(dirname "$0")/.."

for tool in javac mvn; do
    command -v $tool >/dev/null || { echo "install-eureka: $tool is missing: install a JDK and Maven" >&2; exit 2; }
done

home=$(realpath --canonicalize-missing "${CARGO_TARGET_DIR:-target}/eureka")
pom=scripts/clients/eureka-server/pom.xml
sources=(scripts/clients/eureka-server/src/main/java/example/*.java scripts/clients/eureka-fleet/*.java)

wanted="$home $(cat scripts/install-eureka.sh $pom "${sources[@]}" | cksum)"
[ "$wanted" != "$(cat "$home/installed" 2>/dev/null)" ] || exit 0

rm -rf "$home"
mvn --batch-mode --quiet --file $pom dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$home/lib"
javac -proc:none -cp "$home/lib/*" -d "$home/classes" "${sources[@]}"
jar --create --file "$home/lib/suite.jar" -C "$home/classes" .

cat >"$home/jvm-options" <<OPTIONS
# A run has four JVMs with little load, so starting quickly matters more than running fast.
-Xmx256m -Xms128m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -XX:-UsePerfData -Xverify:none
# The suite parses the clients' standard output.
-Xlog:disable
# Its proxies can only tell which process has opened a connection if that uses IPv4.
-Djava.net.preferIPv4Stack=true
-cp "$(printf '%s\n' "$home"/lib/*.jar | paste --serial --delimiters=:)"
OPTIONS

# An archive of the loaded classes makes every later start faster. This server exits before it listens.
java "@$home/jvm-options" -XX:ArchiveClassesAtExit="$home/classes.jsa" -Dspring.context.exit=onRefresh \
    example.Application --eureka.client.register-with-eureka=false --eureka.client.fetch-registry=false \
    >"$home/archive.log" 2>&1 || { cat "$home/archive.log" >&2; exit 1; }
echo "\"-XX:SharedArchiveFile=$home/classes.jsa\"" >>"$home/jvm-options"

echo "$wanted" >"$home/installed"
