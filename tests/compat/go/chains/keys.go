package main

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	mathrand "math/rand/v2"
)

type key struct {
	crypto.Signer
	name string
	// True for the keys that differences.md lists: etchd accepts them in a CA, but not in a leaf.
	isException bool
}

func ecKey(curve elliptic.Curve) *key {
	return &key{must(ecdsa.GenerateKey(curve, rand.Reader)), curve.Params().Name, curve == elliptic.P224()}
}

func edKey() *key {
	seed := make([]byte, ed25519.SeedSize)
	must(rand.Read(seed))
	return &key{ed25519.NewKeyFromSeed(seed), "Ed25519", false}
}

var unusualKeys = []*key{
	ecKey(elliptic.P224()), ecKey(elliptic.P384()), ecKey(elliptic.P521()), edKey(),
	{must(rsa.GenerateKey(rand.Reader, 1024)), "RSA-1024", true},
	{must(rsa.GenerateKey(rand.Reader, 2048)), "RSA-2048", false},
}

func (k *key) publicInfo() *node { return opaque(must(x509.MarshalPKIXPublicKey(k.Public()))) }

// algorithm returns an AlgorithmIdentifier and the options to sign with. `isPlain` selects the most common one.
func (k *key) algorithm(r *mathrand.Rand, isPlain bool) (*node, crypto.SignerOpts) {
	hash := crypto.SHA256
	if !isPlain {
		hash = pick(r, crypto.SHA256, crypto.SHA256, crypto.SHA384, crypto.SHA384, crypto.SHA512, crypto.SHA512, crypto.SHA224, crypto.SHA1)
	}
	null := leaf(0x05)
	if !isPlain && r.IntN(4) == 0 {
		null = nil
	}
	switch k.Signer.(type) {
	case *ecdsa.PrivateKey:
		if hash == crypto.SHA1 {
			return sequence(oid(1, 2, 840, 10045, 4, 1)), hash
		}
		arc := map[crypto.Hash]int{crypto.SHA224: 1, crypto.SHA256: 2, crypto.SHA384: 3, crypto.SHA512: 4}[hash]
		return sequence(oid(1, 2, 840, 10045, 4, 3, arc)), hash
	case *rsa.PrivateKey:
		// A key of 1,024 bits is too short for PSS with SHA-512.
		if arc := map[crypto.Hash]int{crypto.SHA256: 1, crypto.SHA384: 2}[hash]; arc != 0 && !isPlain && r.IntN(2) == 0 {
			salt := pick(r, hash.Size(), hash.Size(), hash.Size(), 24)
			digest := func() *node { return sequence(oid(2, 16, 840, 1, 101, 3, 4, 2, arc), null) }
			mask := sequence(oid(1, 2, 840, 113549, 1, 1, 8), digest())
			parameters := sequence(nested(0xa0, digest()), nested(0xa1, mask), nested(0xa2, integer(int64(salt))))
			return sequence(oid(1, 2, 840, 113549, 1, 1, 10), parameters), &rsa.PSSOptions{SaltLength: salt, Hash: hash}
		}
		arc := map[crypto.Hash]int{crypto.SHA1: 5, crypto.SHA256: 11, crypto.SHA384: 12, crypto.SHA512: 13, crypto.SHA224: 14}[hash]
		return sequence(oid(1, 2, 840, 113549, 1, 1, arc), null), hash
	default:
		return sequence(oid(1, 3, 101, 112)), crypto.Hash(0)
	}
}

// sign wraps a TBSCertificate or TBSCertList with its signature.
func (k *key) sign(body, algorithm *node, options crypto.SignerOpts) []byte {
	signature := must(crypto.SignMessage(k.Signer, rand.Reader, body.encode(), options))
	return sequence(body, algorithm, leaf(0x03, append([]byte{0}, signature...)...)).encode()
}
