// Command chains generates certificate chains, CRLs and server names, and checks that crypto/x509, etcd and etchd
// give the same verdict on each: as a client's chain, as a connecting peer's, and as that of a dialled server.
//
// The seed determines every case except for its keys. After a failure the files and logs are kept.
package main

import (
	"crypto/elliptic"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"flag"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"sync"
	"time"
)

// batchSize is the number of cases that share a CA file and a pair of servers.
const batchSize = 140

type direction string

const (
	clientPort direction = "client port"
	peerPort   direction = "peer port"
	peerDial   direction = "dialled peer"
	subcommand direction = "client subcommand"
	serverName direction = "server name"
)

var (
	etcd    = flag.String("etcd", "", "the etcd binary")
	server  = flag.String("server", "", "the binary under test")
	seed    = flag.Uint64("seed", 1, "selects the cases")
	first   = flag.Int("first", 0, "the number of the first batch, to repeat one that has failed")
	batches = flag.Int("batches", 10, fmt.Sprintf("how many batches of %d cases to run", batchSize))
)

type batch struct {
	dir    string
	chains []*chain
	// own is the self-signed certificate of the servers, which is valid for every purpose.
	own          *chain
	roots        *x509.CertPool
	revoked      []x509.RevocationListEntry
	allowedHosts []string
	*results
}

type results struct {
	sync.Mutex
	// The number of expected rejections and acceptances, by theme and by direction.
	counts     map[string]*[2]int
	exceptions int
	failures   int
}

func (r *results) fail(format string, arguments ...any) {
	r.failures++
	fmt.Printf(format+"\n", arguments...)
}

func main() {
	flag.Parse()
	*etcd, *server = must(filepath.Abs(*etcd)), must(filepath.Abs(*server))
	all := &results{counts: map[string]*[2]int{}}
	for number := *first; number < *first+*batches; number++ {
		b, before := prepare(number, all), all.failures
		var done sync.WaitGroup
		for name, binary := range map[string]string{"etcd": *etcd, "server": *server} {
			s := &subject{binary, filepath.Join(b.dir, name), b}
			must(0, os.Mkdir(s.dir, 0o700))
			// etcd 3.7 reads only DER.
			done.Go(func() { s.accept(map[bool]string{true: "crl.der", false: "crl.pem"}[s.isEtcd()]) })
			done.Go(func() {
				if s.dialPeers(); !s.isEtcd() {
					s.dialAsClient()
				}
			})
		}
		if done.Wait(); all.failures == before {
			must(0, os.RemoveAll(b.dir))
		}
	}
	total := 0
	for _, group := range slices.Concat(themes, []string{string(clientPort), string(peerPort), string(peerDial), string(subcommand), string(serverName)}) {
		count := all.counts[group]
		fmt.Printf("%-18s %5d valid %5d invalid\n", group, count[1], count[0])
		if 20*min(count[0], count[1]) < count[0]+count[1] && group != string(serverName) {
			all.fail("%s: nearly all cases have the same verdict", group)
		}
		if slices.Contains(themes, group) {
			total += count[0] + count[1]
		}
	}
	fmt.Printf("chains: seed %d, %d chains, %d verdicts, %d listed exceptions, %d failed\n", *seed, *batches*batchSize, total, all.exceptions, all.failures)
	if all.failures > 0 {
		os.Exit(1)
	}
}

func (s *subject) isEtcd() bool { return s.binary == *etcd }

// prepare generates a batch and writes its files.
func prepare(number int, all *results) *batch {
	b := &batch{dir: must(os.MkdirTemp("", "chains-")), roots: x509.NewCertPool(), results: all}
	r := rand.New(rand.NewPCG(*seed, ^uint64(number)))
	if number%3 == 2 {
		b.allowedHosts = []string{"own.test", "a.test", pick(r, hosts...), pick(r, hostPatterns...), "[" + pick(r, addresses...) + "]"}
	}
	key := ecKey(elliptic.P256())
	template := &x509.Certificate{SerialNumber: big.NewInt(1), DNSNames: []string{"own.test"}, NotAfter: time.Now().AddDate(0, 0, 1)}
	template.Subject.CommonName = "own"
	own := must(x509.CreateCertificate(nil, template, template, key.Public(), key.Signer))
	b.own = &chain{presented: [][]byte{own}, key: key}
	b.write("own.pem", encodePEM("CERTIFICATE", own), encodePEM("PRIVATE KEY", must(x509.MarshalPKCS8PrivateKey(key.Signer))))
	trusted, revoked := [][]byte{own}, []*big.Int{}
	for id := number * batchSize; id < (number+1)*batchSize; id++ {
		c := generate(*seed, id)
		b.chains, trusted, revoked = append(b.chains, c), append(trusted, c.trusted...), append(revoked, c.revoked...)
	}
	var bundle [][]byte
	for _, der := range trusted {
		// etcd does not start with a CA that it cannot parse.
		if root, err := x509.ParseCertificate(der); err == nil {
			b.roots.AddCert(root)
			bundle = append(bundle, encodePEM("CERTIFICATE", der))
		}
	}
	b.write("ca.pem", bundle...)
	crl := func(serials []*big.Int) []byte {
		entries, now := sequence(), time.Now().UTC()
		for _, serial := range serials {
			entries.children = append(entries.children, sequence(marshal(serial), marshal(now)))
		}
		// Neither server looks at the issuer or the dates.
		algorithm, options := key.algorithm(r, true)
		nextUpdate := pick(r, nil, marshal(now.AddDate(0, 0, 1)), marshal(now.AddDate(0, 0, -1)))
		return key.sign(sequence(integer(1), algorithm, sequence(), marshal(now), nextUpdate, entries), algorithm, options)
	}
	der, half := crl(revoked), len(revoked)/2
	b.revoked = must(x509.ParseRevocationList(der)).RevokedCertificateEntries
	b.write("crl.der", der)
	b.write("crl.pem", encodePEM("X509 CRL", crl(revoked[:half])), encodePEM("X509 CRL", crl(revoked[half:])))
	return b
}

func (b *batch) write(name string, parts ...[]byte) {
	must(0, os.WriteFile(filepath.Join(b.dir, name), slices.Concat(parts...), 0o600))
}

func encodePEM(label string, der []byte) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: label, Bytes: der})
}

// serverName is the host, sometimes with a port as some clients send it.
func (c *chain) serverName() string { return c.host + map[bool]string{true: ":2379"}[c.isOld] }

// expected is the verdict of crypto/x509, with etcd's rules for CRLs and allowed hosts.
func (b *batch) expected(c *chain, as direction) error {
	if as == serverName {
		return nil
	}
	options := x509.VerifyOptions{Roots: b.roots, Intermediates: x509.NewCertPool(), DNSName: c.host}
	isInbound := as == clientPort || as == peerPort
	if isInbound {
		options.DNSName, options.KeyUsages = "", []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}
	}
	var first *x509.Certificate
	for _, der := range c.presented {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		isListed := func(entry x509.RevocationListEntry) bool {
			return entry.SerialNumber.CmpAbs(certificate.SerialNumber) == 0
		}
		if isInbound && slices.ContainsFunc(b.revoked, isListed) {
			return errors.New("revoked")
		}
		if first == nil {
			first = certificate
		} else {
			options.Intermediates.AddCert(certificate)
		}
	}
	isNamed := func(host string) bool { return first.VerifyHostname(host) == nil }
	if as == clientPort && len(b.allowedHosts) > 0 && !slices.ContainsFunc(b.allowedHosts, isNamed) {
		return errors.New("no allowed host")
	}
	_, err := first.Verify(options)
	return err
}

var (
	dnsName      = regexp.MustCompile(`^(\w([\w-]*\w)?\.)*\w([\w-]*\w)?\.?$`)
	endsInNumber = regexp.MustCompile(`(^|\.)(\d+|0x[0-9a-f]*)$`)
)

// isException is true if differences.md says that etchd rejects this case, whatever etcd does.
func (c *chain) isException(as direction) bool {
	if as != serverName {
		return c.key.isException
	}
	name := c.serverName()
	_, err := netip.ParseAddr(name)
	return err != nil && (!dnsName.MatchString(name) || endsInNumber.MatchString(name))
}

// record compares a verdict with the expected one.
func (b *batch) record(s *subject, c *chain, as direction, verdict error) {
	expected := b.expected(c, as)
	b.Lock()
	defer b.Unlock()
	if c.isException(as) {
		if s.isEtcd() {
			return
		}
		expected = errors.New("a listed exception")
		b.exceptions++
	}
	if !s.isEtcd() {
		for _, group := range []string{c.theme, string(as)} {
			if b.counts[group] == nil {
				b.counts[group] = new([2]int)
			}
			b.counts[group][map[bool]int{true: 1}[expected == nil]]++
		}
	}
	if (verdict == nil) == (expected == nil) {
		return
	}
	var blocks [][]byte
	for _, der := range c.presented {
		blocks = append(blocks, encodePEM("CERTIFICATE", der))
	}
	name := fmt.Sprintf("%d.pem", c.id)
	b.write(name, blocks...)
	what := fmt.Sprintf("accepts it, but expected: %v", expected)
	if verdict != nil {
		what = fmt.Sprintf("rejects a valid one: %v", verdict)
	}
	b.fail("batch %d, %s (%s, %s, %s), %s: %s %s",
		c.id/batchSize, filepath.Join(b.dir, name), c.theme, c.key.name, c.host, as, filepath.Base(s.dir), what)
}
