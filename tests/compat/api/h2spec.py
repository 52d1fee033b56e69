"""Runs the strict cases of h2spec against our HTTP/2 codec. --server is the example h2spec_server.

The cases expect another API than etcd's, so they cannot run against the real server.
"""

import os
import subprocess
import tempfile
import xml.etree.ElementTree

from harness import cases, servers

H2SPEC = os.path.join(servers.ORACLES, "bin", "h2spec")
CASES = 146
# RFC 9113 removed section 5.3.1 of RFC 7540, and with it the rule that a stream must not depend on itself.
CONTRADICTED = {
    ("http2/5.3.1", "Sends HEADERS frame that depend on itself"),
    ("http2/5.3.1", "Sends PRIORITY frame that depend on itself"),
}


def strict(binary):
    server = servers.popen([binary, "codec", "0"], stdout=subprocess.PIPE, text=True)
    with server, tempfile.TemporaryDirectory() as directory:
        try:
            port = server.stdout.readline().strip().rpartition(":")[2]
            report = os.path.join(directory, "report.xml")
            subprocess.call([H2SPEC, "--strict", "--port", port, "--timeout", "5", "--junit-report", report])
            found = list(xml.etree.ElementTree.parse(report).iter("testcase"))
        finally:
            server.kill()

    def having(*tags):
        return {(it.get("package"), it.get("classname")) for it in found if any(child.tag in tags for child in it)}

    assert len(found) == CASES and not having("skipped"), f"{len(found)} cases, skipped: {having('skipped')}"
    failed = having("failure", "error")
    assert failed == CONTRADICTED, f"failed: {failed - CONTRADICTED}; listed, but passed: {CONTRADICTED - failed}"
    return f"{CASES - len(failed)} cases passed, and {len(failed)} are contradicted by RFC 9113"


if __name__ == "__main__":
    options = cases.parser(__doc__).parse_args()
    cases.run(options, [strict], options.server)
