package main

import (
	"encoding/asn1"
	"math/big"
	"math/rand/v2"
	"slices"
)

// node is a DER element. Unlike with crypto/x509, it can describe any certificate, valid or not.
type node struct {
	tag      byte
	bytes    []byte
	children []*node
}

func leaf(tag byte, bytes ...byte) *node { return &node{tag: tag, bytes: bytes} }
func text(tag byte, s string) *node      { return leaf(tag, []byte(s)...) }
func sequence(children ...*node) *node   { return nested(0x30, children...) }
func integer(n int64) *node              { return marshal(big.NewInt(n)) }
func oid(arcs ...int) *node              { return marshal(asn1.ObjectIdentifier(arcs)) }

// nested leaves out nil children.
func nested(tag byte, children ...*node) *node {
	return &node{tag: tag, children: slices.DeleteFunc(children, func(child *node) bool { return child == nil })}
}

func marshal(value any) *node { return opaque(must(asn1.Marshal(value))) }

func opaque(der []byte) *node {
	var raw asn1.RawValue
	must(asn1.Unmarshal(der, &raw))
	return leaf(der[0], raw.Bytes...)
}

func (n *node) encode() []byte {
	contents := slices.Clone(n.bytes)
	for _, child := range n.children {
		contents = append(contents, child.encode()...)
	}
	element := must(asn1.Marshal(contents))
	element[0] = n.tag
	return element
}

// mutate changes one element below n, other than `except`.
func (n *node) mutate(r *rand.Rand, except *node) {
	type position struct {
		parent *node
		index  int
	}
	var all []position
	var collect func(parent *node)
	collect = func(parent *node) {
		for index, child := range parent.children {
			if child != except {
				all = append(all, position{parent, index})
				collect(child)
			}
		}
	}
	collect(n)
	at := pick(r, all...)
	target := at.parent.children[at.index]
	interesting := pick(r, []byte("\x00\x01\x7f\x80\xff 09.:@%*-/[Z")...)
	switch choice := r.IntN(10); {
	case choice == 0:
		at.parent.children = slices.Delete(at.parent.children, at.index, at.index+1)
	case choice == 1:
		at.parent.children = slices.Insert(at.parent.children, at.index, target)
	case choice == 2:
		at.parent.children = append(at.parent.children, pick(r, leaf(0x05), integer(1), leaf(0x81, 0), sequence()))
	case choice == 3:
		target.tag = pick[byte](r, 1, 2, 3, 4, 6, 12, 18, 19, 20, 22, 23, 24, 28, 30, 0x30, 0x31, 0x80, 0x81, 0x82, 0x86, 0x87, 0xa0, 0xa2)
	case choice == 4:
		target.bytes, target.children = target.bytes[:r.IntN(len(target.bytes)+1)], nil
	case choice <= 6 || len(target.bytes) == 0:
		target.bytes = slices.Insert(slices.Clone(target.bytes), r.IntN(len(target.bytes)+1), interesting)
	default:
		target.bytes = slices.Clone(target.bytes)
		target.bytes[r.IntN(len(target.bytes))] = interesting
	}
}

func pick[T any](r *rand.Rand, choices ...T) T { return choices[r.IntN(len(choices))] }

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}
