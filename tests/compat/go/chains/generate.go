package main

import (
	"crypto/elliptic"
	"fmt"
	"math/big"
	"math/rand/v2"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// A theme makes one kind of variation frequent. If all were, hardly any chain would be valid.
const (
	themePaths       = "paths"
	themeFields      = "fields"
	themeConstraints = "constraints"
	themePolicies    = "policies"
	themeAlgorithms  = "algorithms"
	themeMutations   = "mutations"
	themeHosts       = "hosts"
)

var themes = []string{themePaths, themeFields, themeConstraints, themePolicies, themeAlgorithms, themeMutations, themeHosts}

// chain is one test case. Its names are unique, so that many cases can share a CA file.
type chain struct {
	id        int
	theme     string
	trusted   [][]byte
	presented [][]byte
	key       *key
	revoked   []*big.Int
	// The host at which a client reaches a server with this chain, and the SNI that a client with it sends.
	host  string
	isOld bool // true for TLS 1.2
}

type entity struct {
	name  string
	key   *key
	keyID byte
}

type generator struct {
	*rand.Rand
	*chain
	entities int
}

func generate(seed uint64, id int) *chain {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, uint64(id))), chain: &chain{id: id, theme: themes[id%len(themes)]}}
	g.isOld, g.host = g.IntN(4) == 0, "a.test"
	if g.often(themeHosts, 90) {
		g.host = pick(g.Rand, hosts...)
	}
	root := g.entity(nil)
	g.trusted = g.versions(root, root)
	issuer := root
	var others [][]byte
	for range pick(g.Rand, 0, 1, 1, 2, 3) {
		ca := g.entity(issuer)
		others = append(g.versions(ca, issuer), others...)
		if g.often(themePaths, 25) {
			// Another root has cross-signed this CA, and may be trusted.
			second := g.entity(nil)
			others = append(others, g.issue(ca, second, true))
			if g.IntN(2) == 0 {
				g.trusted = append(g.trusted, g.issue(second, second, true))
			}
		}
		if g.often(themePaths, 15) {
			others = append(others, g.issue(issuer, ca, true))
		}
		if g.often(themePaths, 20) {
			g.trusted = append(g.trusted, g.issue(ca, issuer, true))
		}
		issuer = ca
	}
	if g.often(themePaths, 8) {
		// Certificates with the issuer's name and another key use up the search's budget, or nearly.
		decoys := make([][]byte, 94+g.IntN(8))
		for i := range decoys {
			decoy := &entity{issuer.name, edKey(), issuer.keyID}
			decoys[i] = g.issue(decoy, decoy, true)
		}
		others = append(decoys, others...)
	} else if g.often(themePaths, 50) {
		g.Shuffle(len(others), func(i, j int) { others[i], others[j] = others[j], others[i] })
	}
	subject := g.entity(issuer)
	if g.often(themePaths, 8) {
		issuer = subject
	}
	g.key, g.presented = subject.key, append([][]byte{g.issue(subject, issuer, false)}, others...)
	if g.often(themePaths, 12) {
		g.trusted = append(g.trusted, g.presented[0])
	}
	if g.often(themePaths, 20) {
		g.presented = append(g.presented, pick(g.Rand, slices.Concat(g.trusted, g.presented)...))
	}
	if len(g.presented) > 1 && g.often(themePaths, 10) {
		g.presented = slices.Delete(g.presented, 1, 2)
	}
	return g.chain
}

// often is true with this probability in cases of the theme, and rarely in others.
func (g *generator) often(theme string, percent int) bool {
	if g.theme == theme {
		return g.IntN(100) < percent
	}
	return g.IntN(4000) < percent
}

// some returns up to `most` results of `make`.
func some(g *generator, most int, make func() *node) (nodes []*node) {
	for range g.IntN(most + 1) {
		nodes = append(nodes, make())
	}
	return nodes
}

func (g *generator) entity(issuer *entity) *entity {
	g.entities++
	e := &entity{fmt.Sprintf("%d.%d", g.id, g.entities), ecKey(elliptic.P256()), byte(g.entities)}
	if g.often(themeAlgorithms, 70) {
		e.key = pick(g.Rand, unusualKeys...)
	}
	if issuer != nil && (g.often(themePaths, 12) || g.often(themePolicies, 15)) {
		e.name = issuer.name
		if g.IntN(4) == 0 {
			e.key = issuer.key
		}
	}
	return e
}

// versions returns a CA's certificate, maybe with a renewal or a namesake that has another key.
func (g *generator) versions(ca, issuer *entity) [][]byte {
	all := [][]byte{g.issue(ca, issuer, true)}
	for g.often(themePaths, 30) || g.often(themeFields, 15) {
		other := *ca
		other.keyID = pick(g.Rand, ca.keyID, 99)
		if g.IntN(3) == 0 {
			other.key = ecKey(elliptic.P256())
		}
		all = slices.Insert(all, g.IntN(len(all)+1), g.issue(&other, issuer, true))
	}
	return all
}

func (g *generator) issue(subject, issuer *entity, isCA bool) []byte {
	algorithm, options := issuer.key.algorithm(g.Rand, !g.often(themeAlgorithms, 70))
	version, extensions := nested(0xa0, integer(2)), nested(0xa3, sequence(g.extensions(subject, issuer, isCA)...))
	if g.often(themeFields, 9) {
		version = pick(g.Rand, nil, nil, nested(0xa0, integer(0)), nested(0xa0, integer(1)))
		extensions = pick(g.Rand, nil, nil, extensions)
	}
	public := subject.key.publicInfo()
	body := sequence(version, g.serial(), algorithm, g.name(issuer), g.validity(), g.name(subject), public, extensions)
	if g.often(themeMutations, map[bool]int{false: 70, true: 10}[isCA]) {
		body.mutate(g.Rand, public)
	}
	return issuer.key.sign(body, algorithm, options)
}

func (g *generator) serial() *node {
	serial := new(big.Int).Lsh(big.NewInt(1<<30+g.Int64N(1<<32)), pick[uint](g.Rand, 0, 1, 127))
	if g.IntN(100) < 3 {
		// etcd compares absolute values.
		g.revoked = append(g.revoked, pick(g.Rand, serial, serial, new(big.Int).Neg(serial), new(big.Int).Lsh(serial, 8)))
	}
	if g.often(themeFields, 2) {
		return pick(g.Rand, integer(0), integer(-5))
	}
	return marshal(serial)
}

func (g *generator) name(e *entity) *node {
	tag := byte(12)
	// An issuer in another string type is another name.
	if g.often(themeFields, 1) {
		tag = pick[byte](g.Rand, 19, 20, 22)
	}
	return sequence(nested(0x31, sequence(oid(2, 5, 4, 3), text(tag, e.name))))
}

func (g *generator) validity() *node {
	days := [2]int{-3, 3}
	if g.often(themeFields, 4) || g.often(themePaths, 10) {
		days = pick(g.Rand, [2]int{-3, -2}, [2]int{2, 3}, [2]int{-20000, 9000})
	}
	at := func(days int) *node {
		when := time.Now().UTC().AddDate(0, 0, days)
		if g.often(themeFields, 5) {
			when = when.In(time.FixedZone("", pick(g.Rand, 0, 3600, -5400)))
			return pick(g.Rand, text(23, when.Format("0601021504Z0700")), text(24, when.Format("20060102150405Z0700")),
				text(23, when.Format("060102150405-0700")), text(24, when.Format("20060102150405.0Z0700")))
		}
		return marshal(when)
	}
	return sequence(at(days[0]), at(days[1]))
}

func (g *generator) extensions(subject, issuer *entity, isCA bool) (all []*node) {
	add := func(id *node, isCritical bool, value *node) {
		var critical *node
		if isCritical != g.often(themeFields, 2) {
			critical = leaf(0x01, 0xff)
		}
		all = append(all, sequence(id, critical, nested(0x04, value)))
	}
	standard := func(arc int) *node { return oid(2, 5, 29, arc) }
	odd := func(percent int) bool {
		return g.often(themeFields, percent) || g.often(themeMutations, percent*percent/40)
	}
	if !odd(4) {
		var flag, pathLength *node
		if isCA != odd(4) {
			flag = leaf(0x01, 0xff)
		}
		if odd(25) || g.often(themePaths, 10) {
			pathLength = integer(g.Int64N(3))
		}
		add(standard(19), true, sequence(flag, pathLength))
	}
	if odd(25) {
		add(standard(15), true, leaf(0x03, pick(g.Rand, []byte{1, 6}, []byte{2, 0x84}, []byte{7, 0x80}, []byte{0}, []byte{7, 0, 0x80}, []byte{6, 0, 0x40})...))
	}
	if odd(25) {
		add(standard(37), false, sequence(some(g, 3, func() *node {
			return pick(g.Rand, oid(1, 3, 6, 1, 5, 5, 7, 3, 1), oid(1, 3, 6, 1, 5, 5, 7, 3, 2), oid(2, 5, 29, 37, 0), oid(1, 3, 6, 1, 4, 1, 311, 10, 3, 3))
		})...))
	}
	if g.IntN(4) > 0 {
		add(standard(14), false, leaf(0x04, subject.keyID))
	}
	if g.IntN(4) > 0 {
		add(standard(35), false, sequence(leaf(0x80, issuer.keyID), pick(g.Rand, nil, nil, nil, leaf(0x82, 7))))
	}
	if !isCA || g.often(themeConstraints, 15) || g.often(themePaths, 5) {
		add(standard(17), false, g.altNames())
	}
	if g.often(themeConstraints, map[bool]int{false: 10, true: 60}[isCA]) || g.often(themeMutations, 8) {
		subtrees := func(tag byte) *node {
			if trees := some(g, 3, func() *node { return sequence(g.constraint()) }); len(trees) > 0 {
				return nested(tag, trees...)
			}
			return nil
		}
		add(standard(30), g.IntN(2) == 0, sequence(pick(g.Rand, nil, subtrees(0xa0)), subtrees(0xa1)))
	}
	policy := func() *node { return pick(g.Rand, oid(1, 2, 1), oid(1, 2, 2), oid(1, 2, 3)) }
	anyPolicy := func() *node { return oid(2, 5, 29, 32, 0) }
	if g.often(themePolicies, 92) || g.often(themeMutations, 20) {
		var listed []*node
		for _, id := range []*node{oid(1, 2, 1), oid(1, 2, 2), oid(1, 2, 3), anyPolicy(), oid(2, 25, 1<<40)} {
			if g.IntN(5) < 2 {
				listed = append(listed, sequence(id))
			}
		}
		add(standard(32), g.IntN(2) == 0, sequence(listed...))
	}
	if g.often(themePolicies, 40) || g.often(themeMutations, 10) {
		add(standard(33), true, sequence(some(g, 3, func() *node {
			return sequence(policy(), pick(g.Rand, policy(), policy(), policy(), policy(), policy(), policy(), policy(), anyPolicy()))
		})...))
	}
	if g.often(themePolicies, 60) || g.often(themeMutations, 10) {
		skip := func(tag byte) *node {
			return pick(g.Rand, nil, leaf(tag, 0), leaf(tag, 0), leaf(tag, 1), leaf(tag, 2), leaf(tag, 0xff))
		}
		add(standard(36), true, sequence(skip(0x80), skip(0x81)))
	}
	if g.often(themePolicies, 30) {
		add(standard(54), true, integer(g.Int64N(3)-1))
	}
	if odd(20) {
		point := pick(g.Rand, nested(0xa0, text(0x86, "http://ca.test/crl")), nested(0xa0, nested(0xa4, g.name(issuer))), nested(0xa1))
		add(standard(31), g.IntN(2) == 0, sequence(sequence(nested(0xa0, point))))
	}
	if odd(20) {
		add(oid(1, 3, 6, 1, 5, 5, 7, 1, 1), false, sequence(sequence(oid(1, 3, 6, 1, 5, 5, 7, 48, 2), text(0x86, "http://ca.test/"))))
	}
	if odd(10) {
		add(pick(g.Rand, oid(1, 2, 3, 4), oid(2, 5, 29, 18), oid(2, 25, 1<<31-1), oid(2, 25, 1<<31)), g.IntN(4) == 0, leaf(0x05))
	}
	return all
}

// Hosts as they can be in a URL. The later ones are not valid DNS names.
var hosts = strings.Fields(`a.test A.Test b.a.test c.b.a.test a.test. x_y.a.test test 10.0.0.1 10.0.0.2
	etcd.1 b.etcd.1 a-.test -a.test a..test a!.test 0x7f`)

var (
	hostPatterns = append(strings.Fields(`* *.test *.a.test *.A.TEST *.b.a.test *.*.test a*.test *.test. *.etcd.1 *.1 *.0.0.1`), hosts...)
	domains      = strings.Fields(`a.test b.a.test B.A.test ba.test other.test test c.b.a.test`)
	addresses    = strings.Fields(`10.0.0.1 10.0.0.2 10.1.0.1 ::ffff:10.0.0.1 fd00::1 fe00::1`)
	networks     = strings.Fields(`10.0.0.0/8 10.0.0.0/31 10.1.0.0/16 0.0.0.0/0 fd00::/8 ::/0 ::ffff:10.0.0.0/104`)
	localParts   = []string{"me", "me", "Me", `"me"`, `m\e`, `"m e"`, "m.e", "m..e", ".me", "", "m e", `"m"e`}
	uris         = strings.Fields(`spiffe://%s/x https://u:p@%s:443/?q#f //%s ldap://%s:1:2 https://%s:1:2 https://%s:x urn:%s /%s
		https://%s./ https://%s/%%zz https://%s?%%zz https://%s#%%zz https://10.0.0.1/%s https://[::1]:1/%s https://[x]/%s
		:%s 1a:%s https://a^b@%s https://%%41%s https://%%25%s https://:1/%s`)
)

func (g *generator) altNames() *node {
	ip := func(address string) *node { return leaf(0x87, netip.MustParseAddr(address).AsSlice()...) }
	names := []*node{text(0x82, "a.test")}
	if g.often(themeHosts, 95) {
		names = some(g, 6, func() *node {
			return pick(g.Rand, text(0x82, pick(g.Rand, hostPatterns...)), text(0x82, pick(g.Rand, hostPatterns...)), ip(pick(g.Rand, addresses...)))
		})
		if g.IntN(4) == 0 {
			names = append(names, text(0x82, g.host))
		}
	}
	if g.often(themeConstraints, 80) || g.often(themeMutations, 30) {
		names = append(names[:g.IntN(2)*len(names)], some(g, 2, func() *node {
			domain := pick(g.Rand, domains...)
			return pick(g.Rand, text(0x82, domain), text(0x82, pick(g.Rand, "*."+domain, "*."+domain, domain+".", "")),
				text(0x81, pick(g.Rand, localParts...)+"@"+domain), text(0x86, fmt.Sprintf(pick(g.Rand, uris[0], pick(g.Rand, uris...)), domain)),
				ip(pick(g.Rand, addresses...)), nested(0xa4, sequence()))
		})...)
	}
	return sequence(names...)
}

func (g *generator) constraint() *node {
	domain := pick(g.Rand, "", "", ".") + pick(g.Rand, domains...)
	if g.IntN(25) == 0 {
		domain = pick(g.Rand, "", "", "", ".", "a.test.", "10.0.0.1")
	}
	network := netip.MustParsePrefix(pick(g.Rand, networks...))
	mask := make([]byte, network.Addr().BitLen()/8)
	for bit := range network.Bits() {
		mask[bit/8] |= 0x80 >> (bit % 8)
	}
	ip := leaf(0x87, append(network.Addr().AsSlice(), mask...)...)
	return pick(g.Rand, text(0x82, domain), text(0x82, domain), text(0x82, domain), text(0x86, domain), text(0x86, domain), text(0x81, domain),
		text(0x81, pick(g.Rand, localParts[:7]...)+"@"+pick(g.Rand, domains...)), ip, ip, pick(g.Rand, ip, nested(0xa4, sequence())))
}
