#!/usr/bin/env -S python3 -B
"""Wraps kubectl to provide `exec` and `logs`, which need a real kubelet."""

import argparse
import os
import sys

from support import TOOLS, WORK, run


def main() -> None:
    words = sys.argv[1:]
    separator = words.index("--") if "--" in words else len(words)
    if not {"exec", "logs"} & set(words[:separator]):
        os.execv(TOOLS / "kubectl", ["kubectl", *words])

    parser = argparse.ArgumentParser(prog="kubectl")
    parser.add_argument("verb")
    parser.add_argument("pod", nargs="?")
    parser.add_argument("-n", "--namespace", default="")
    parser.add_argument("-l", "--selector")
    parser.add_argument("-i", "-t", action="store_true")
    args = parser.parse_intermixed_args(words[:separator])

    pods = args.pod or f"--selector={args.selector}"
    uids = run(TOOLS / "kubectl", "get", "pod", pods, f"--namespace={args.namespace}", "--no-headers",
               "--output=custom-columns=:metadata.uid")
    for uid in uids.split():
        if args.verb == "exec":
            os.execvp("sh", ["sh", WORK / "pods" / uid / "exec", *words[separator + 1 :]])
        print((WORK / "pods" / uid / "log").read_text(), end="")


if __name__ == "__main__":
    main()
