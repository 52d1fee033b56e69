"""Makes certificates of every kind that users have, with the openssl command."""

import os
import subprocess
import threading
import time

# The configuration that `openssl ca` needs before it signs anything.
CONFIGURATION = """
[ca]
default_ca = it
[it]
dir = {folder}
database = {folder}/index
serial = {folder}/serial
crlnumber = {folder}/crlnumber
new_certs_dir = {folder}
default_md = sha256
default_days = 30
default_crl_days = 30
policy = any
unique_subject = no
[any]
commonName = optional
[req]
distinguished_name = name
[name]
"""

CLIENT = "basicConstraints=CA:FALSE\nextendedKeyUsage=clientAuth"
SERVER = "basicConstraints=CA:FALSE\nextendedKeyUsage=serverAuth\nsubjectAltName=IP:127.0.0.1,DNS:localhost"
AUTHORITY = "basicConstraints=critical,CA:TRUE\nkeyUsage=keyCertSign,cRLSign"

EC = ("ec", "-pkeyopt", "ec_paramgen_curve:prime256v1")


def openssl(*arguments):
    done = subprocess.run(["openssl", *arguments], capture_output=True, text=True, check=False)
    if done.returncode:
        raise RuntimeError(f"openssl {' '.join(arguments)}:\n{done.stderr}")
    return done.stdout


def at(days):
    return time.strftime("%Y%m%d%H%M%SZ", time.gmtime(time.time() + days * 86_400))


def join(path, *parts):
    with open(path, "wb") as whole:
        for part in parts:
            with open(part, "rb") as file:
                whole.write(file.read())
    return path


class Authority:
    """An authority that signs certificates. All its files are in a folder of its own."""

    def __init__(self, folder, name, extensions=AUTHORITY, by=None, days=(-1, 30)):
        # openssl keeps an index in the folder, so only one thread may use it at a time.
        self.lock, self.lists = threading.RLock(), 0
        self.folder = os.path.join(folder, name)
        os.mkdir(self.folder)
        self.configuration = self.write("configuration", CONFIGURATION.format(folder=self.folder))
        self.write("index", "")
        self.write("serial", "0a01")
        self.write("crlnumber", "01")
        if by:
            self.certificate, self.key = by.issue(name, extensions, days=days)
        else:
            self.certificate, self.key = self.issue(name, extensions, days=days, self_signed=True)

    def path(self, name):
        return os.path.join(self.folder, name)

    def write(self, name, text):
        with open(self.path(name), "w", encoding="utf-8") as file:
            file.write(text)
        return self.path(name)

    def issue(self, name, extensions="", key=EC, days=(-1, 30), digest="sha256", self_signed=False, subject=None, serial=None):
        """Returns a new certificate and its key. Without extensions it is a certificate of X.509 version 1."""
        with self.lock:
            return self.sign(name, extensions, key, days, digest, self_signed, subject, serial)

    def sign(self, name, extensions, key, days, digest, self_signed, subject, serial):
        if serial:
            self.write("serial", serial)
        certificate, private, request = (self.path(f"{name}.{end}") for end in ("pem", "key", "request"))
        openssl("req", "-config", self.configuration, "-newkey", *key, "-nodes", "-keyout", private, "-out", request,
                "-subj", subject or f"/CN={name}", "-utf8")
        signer = ["-selfsign", "-keyfile", private] if self_signed else ["-cert", self.certificate, "-keyfile", self.key]
        extra = ["-extfile", self.write(f"{name}.extensions", extensions)] if extensions else []
        openssl("ca", "-config", self.configuration, "-batch", "-notext", "-in", request, "-out", certificate, "-md", digest,
                "-startdate", at(days[0]), "-enddate", at(days[1]), "-preserveDN", *signer, *extra)
        return certificate, private

    def revoke(self, *certificates):
        """Returns a new revocation list in DER, with all certificates that were ever revoked."""
        signer = ["-config", self.configuration, "-cert", self.certificate, "-keyfile", self.key]
        with self.lock:
            for certificate in certificates:
                openssl("ca", *signer, "-revoke", certificate)
            self.lists += 1
            pem, der = (self.path(f"crl-{self.lists}.{end}") for end in ("pem", "der"))
            openssl("ca", *signer, "-gencrl", "-out", pem)
        openssl("crl", "-in", pem, "-outform", "DER", "-out", der)
        return der


def forms(files):
    """Yields every kind of client certificate: its name, its files, and whether it is itself listed as trusted."""
    ca = files.ca
    other = Authority(files.folder, "other")
    careless = Authority(files.folder, "careless", "basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature")
    first = Authority(files.folder, "first", None)
    middle = Authority(files.folder, "middle", AUTHORITY, by=ca)
    short = Authority(files.folder, "short", AUTHORITY + "\nbasicConstraints=critical,CA:TRUE,pathlen:0", by=ca)
    deeper = Authority(files.folder, "deeper", AUTHORITY, by=short)
    for_servers = Authority(files.folder, "for-servers", AUTHORITY + "\nextendedKeyUsage=serverAuth", by=ca)
    leaf = Authority(files.folder, "leaf", "basicConstraints=CA:FALSE", by=ca)
    idle = Authority(files.folder, "idle", "basicConstraints=critical,CA:TRUE\nkeyUsage=digitalSignature", by=ca)
    walled = Authority(files.folder, "walled", AUTHORITY + "\nnameConstraints=critical,permitted;DNS:good.example", by=ca)
    strict = Authority(files.folder, "strict", AUTHORITY + "\npolicyConstraints=critical,requireExplicitPolicy:0", by=ca)
    low = Authority(files.folder, "low", AUTHORITY + "\nbasicConstraints=critical,CA:TRUE,pathlen:0")
    below = Authority(files.folder, "below", AUTHORITY, by=low)
    # An operator who replaces an authority has two with the same name for a while.
    os.mkdir(files.path("again"))
    successor = Authority(files.path("again"), "first", None)

    def through(authority, *above, extensions=CLIENT, name="through"):
        certificate, key = authority.issue(name, extensions)
        parts = [certificate, authority.certificate, *(one.certificate for one in above)]
        return join(certificate + ".chain", *parts), key

    alone = {
        "trusted itself": ca.issue("alone", AUTHORITY, self_signed=True),
        "trusted itself, no authority": ca.issue("alone-leaf", CLIENT, self_signed=True),
        "trusted itself, version 1": ca.issue("alone-old", self_signed=True),
        "trusted itself, but over": ca.issue("alone-late", CLIENT, self_signed=True, days=(-3, -1)),
        "trusted itself, for servers": ca.issue("alone-server", SERVER, self_signed=True),
        "trusted itself, signed by a stranger": other.issue("adopted", CLIENT),
    }
    trusted = [ca, careless, first, successor, low]
    join(files.path("trusted.pem"), *(one.certificate for one in trusted), *(one[0] for one in alone.values()))
    revoked = ca.issue("revoked", CLIENT)
    files.revoked_middle = Authority(files.folder, "revoked-middle", AUTHORITY, by=ca)
    files.crl = ca.revoke(revoked[0], files.revoked_middle.certificate)
    return {
        "none": None,
        "good": files.client,
        "without extensions but of version 3": ca.issue("plain", "basicConstraints=CA:FALSE"),
        "version 1": ca.issue("old"),
        "authority": ca.issue("authority", AUTHORITY),
        "authority for clients": ca.issue("authority-client", AUTHORITY + "\nextendedKeyUsage=clientAuth"),
        "authority for servers": ca.issue("authority-server", AUTHORITY + "\nextendedKeyUsage=serverAuth"),
        "by a root that allows no authority between": low.issue("under-low", CLIENT),
        "by an authority that its root does not allow": through(below),
        "without a policy that is demanded": through(strict),
        "by the second authority of a name": successor.issue("under-successor", CLIENT),
        "over": ca.issue("late", CLIENT, days=(-3, -1)),
        "version 1, over": ca.issue("old-late", days=(-3, -1)),
        "not begun": ca.issue("early", CLIENT, days=(1, 3)),
        "for servers": ca.issue("for-servers-leaf", SERVER),
        "for servers and clients": ca.issue("both", "extendedKeyUsage=serverAuth,clientAuth"),
        "for all": ca.issue("any", "extendedKeyUsage=anyExtendedKeyUsage"),
        "for mail": ca.issue("mail", "extendedKeyUsage=emailProtection"),
        "key for encipherment only": ca.issue("encipher", CLIENT + "\nkeyUsage=critical,keyEncipherment"),
        "unknown critical extension": ca.issue("critical", CLIENT + "\n1.2.3.4=critical,DER:0500"),
        "unknown extension": ca.issue("uncritical", CLIENT + "\n1.2.3.4=DER:0500"),
        "of another authority": other.issue("stranger", CLIENT),
        "of another authority, version 1": other.issue("old-stranger"),
        "self-signed": ca.issue("self", CLIENT, self_signed=True),
        "of an authority of version 1": first.issue("of-first", CLIENT),
        "version 1 of one of version 1": first.issue("old-of-first"),
        "of an authority that may not sign": careless.issue("of-careless", CLIENT),
        "through another": through(middle),
        "through another, version 1": through(middle, extensions="", name="old-through"),
        "through one that is not shown": middle.issue("alone", CLIENT),
        "through one too many": through(deeper, short),
        "through one for servers": through(for_servers),
        "through one that is no authority": through(leaf),
        "through one that may not sign": through(idle),
        "outside of permitted names": through(walled, extensions=CLIENT + "\nsubjectAltName=DNS:bad.example"),
        "within permitted names": through(walled, extensions=CLIENT + "\nsubjectAltName=DNS:good.example", name="within"),
        "revoked": revoked,
        "through a revoked one": through(files.revoked_middle),
        "by SHA-1": ca.issue("sha1", CLIENT, digest="sha1"),
        "by SHA-1, version 1": ca.issue("old-sha1", digest="sha1"),
        "by SHA-512": ca.issue("sha512", CLIENT, digest="sha512"),
        "RSA of 2048 bits": ca.issue("rsa", CLIENT, key=("rsa:2048",)),
        "RSA of 2048 bits, version 1": ca.issue("old-rsa", key=("rsa:2048",)),
        "RSA of 1024 bits": ca.issue("short-rsa", CLIENT, key=("rsa:1024",)),
        "P-384": ca.issue("p384", CLIENT, key=("ec", "-pkeyopt", "ec_paramgen_curve:secp384r1")),
        "P-521": ca.issue("p521", CLIENT, key=("ec", "-pkeyopt", "ec_paramgen_curve:secp521r1")),
        "Ed25519": ca.issue("ed25519", CLIENT, key=("ed25519",)),
        "serial number zero": ca.issue("zero", CLIENT, serial="00"),
        "serial number of 20 bytes": ca.issue("long", CLIENT, serial="7f" * 20),
        "without a name": ca.issue("nobody", CLIENT, subject="/"),
        "name of many letters": ca.issue("letters", CLIENT, subject="/CN=Zoë"),
        **alone,
    }
