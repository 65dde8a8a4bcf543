"""The contract test: main.py PROGRAMS DOCUMENT WORK. test.sh runs it in a network namespace."""

import os
import sys
from pathlib import Path

import examples
import fuzz
from client import Client
from examples import EXCLUDED
from programs import Programs
from resources import create_resources, start_vrouter


def run(programs: Programs, document: Path) -> None:
    password = programs.start_founder()
    anonymous = Client(document, programs.ca_file)
    served = anonymous.send("openapiGet").content
    assert served == document.read_bytes(), "the controller embeds another document; build it again"
    admin = anonymous.log_in("admin", password)
    start_vrouter(admin, programs)

    examples.call_all(admin, create_resources(admin, programs, "example"))
    kept, spare = (create_resources(admin, programs, name) for name in ("kept", "spare"))
    fuzz.run(admin, document, kept, spare, excluded=set(EXCLUDED))
    examples.change_cluster(admin, programs)

    expected = admin.operations.keys() - EXCLUDED.keys()
    assert admin.succeeded == expected, f"add an example or an exclusion to examples.py: {admin.succeeded ^ expected}"
    assert EXCLUDED.keys() <= admin.operations.keys(), "EXCLUDED names an unknown operation"
    programs.check_logs()
    for name, reason in EXCLUDED.items():
        print(f"Excluded: {name} {reason}")
    print(f"{len(admin.succeeded)} of {len(admin.operations)} operations got a 2xx response; {len(EXCLUDED)} are excluded")


if __name__ == "__main__":
    directory, document, work = map(Path, sys.argv[1:])
    # schemathesis writes its caches into the current directory.
    os.chdir(work)
    with Programs(directory, work) as started:
        run(started, document)
