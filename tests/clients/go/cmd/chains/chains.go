package main

// This file builds the chains.

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
)

func quoted(text string) string {
	return strings.Trim(strconv.QuoteToASCII(text), `"`)
}

// judgeChain trusts the last certificate, and sends all others.
func judgeChain(name, host string, chain []*certificate, peer *key) {
	encoded := encodeAll(chain...)
	judge(name, host, encoded[len(chain)-1:], encoded[:len(chain)-1], peer)
}

// singleChanges applies each change at each position.
func singleChanges() {
	for _, change := range allChanges() {
		for position, place := range []string{"leaf", "intermediate", "root"} {
			for _, host := range []string{"", defaultHost} {
				chain := newChain(1)
				change.apply(chain[position])
				var peer *key
				if position == 0 {
					peer = chain[0].key
				}
				judgeChain(place+": "+change.name, host, chain, peer)
			}
		}
		chain := newChain(1)
		change.apply(chain[0])
		leaf := encodeAll(chain[0])
		judge("trusted itself: "+change.name, "", leaf, leaf, chain[0].key)
		chain = newChain(1)
		change.apply(chain[1])
		judgeChain("trusted intermediate: "+change.name, "", chain[:2], nil)
	}
}

func hostNames() {
	hosts := []string{"m1.etcd", "M1.Etcd", "m1.etcd.", "a.m1.etcd", "etcd", "m_1.etcd", "10.0.0.1", "::1", "::ffff:10.0.0.1", "-a.etcd", "*.etcd"}
	names := []string{"DNS:*.etcd", "DNS:*.ETCD", "DNS:m1.etcd", "DNS:m1.etcd.", "DNS:*.etcd.", "DNS:*", "DNS:*.*", "DNS:m*.etcd", "DNS:*.m1.etcd",
		"DNS:a.*.etcd", "DNS:.etcd", "DNS:etcd", "DNS:m_1.etcd", "DNS:10.0.0.1", "DNS:*.0.0.1", "DNS:m1.etcd\x00.x", "IP:10.0.0.1", "IP:::ffff:10.0.0.1",
		"IP:::1", "URI:https://m1.etcd"}
	for _, name := range names {
		chain := newChain(0)
		chain[0].subject = commonName(12, "m1.etcd")
		chain[0].set(alternativeNames, false, sequence(generalName(name)))
		encoded := encodeAll(chain...)
		for _, host := range hosts {
			judge(quoted(name)+" for "+host, host, encoded[1:], encoded[:1], nil)
		}
	}
}

func nameConstraints() {
	domains := []string{"shop.test", ".shop.test", "a.shop.test", "SHOP.test", "hop.test", "test", ""}
	names := []string{"DNS:shop.test", "DNS:a.shop.test", "DNS:b.A.Shop.test", "DNS:*.shop.test", "DNS:*x.shop.test", "DNS:shop.test.",
		"DNS:shop.test.uri", "URI:spiffe://shop.test/app", "URI:spiffe://a.shop.test/a:b", "URI:https://u@a_b.shop.test:1?q", "URI:https://shop.test@other.example/",
		"URI:urn:uuid:1", "URI:https://10.0.0.1/", "email:app@shop.test", "email:App@shop.test", "email:app@SHOP.test", "email:app@a.shop.test",
		`email:"app"@shop.test`, "email:a@other.@shop.test", "email:nobody", "IP:10.0.0.1", "IP:11.0.0.1", "IP:::1", "IP:::ffff:10.0.0.1", "UPN:app@other.example", "dirName:x"}
	bases := []string{"email:app@shop.test", "IP:10.0.0.0/8", "IP:0.0.0.0/0", "IP:::/64", "dirName:y"}
	for _, domain := range domains {
		bases = append(bases, "DNS:"+domain, "URI:"+domain, "email:"+domain)
	}
	var leaves [][]byte
	for _, name := range names {
		leaf := newChain(0)[0]
		leaf.subject = sequence(attribute("2.5.4.3", 12, "app.other.example"), attribute("1.2.840.113549.1.9.1", 22, "x@other.example"))
		leaf.set(alternativeNames, false, sequence(generalName(name)))
		leaves = append(leaves, leaf.encode())
	}
	for _, base := range bases {
		for index, verb := range []string{"permits", "excludes"} {
			root := newChain(0)[1]
			root.set(constraints, false, sequence(subtrees(0xa0+byte(index), base)))
			trusted := encodeAll(root)
			for index, name := range names {
				judge(fmt.Sprintf("root %s %s, leaf has %s", verb, base, name), "", trusted, leaves[index:index+1], nil)
			}
		}
	}
}

// choicesOfIssuers has several certificates with one name, as during the renewal of an authority.
func choicesOfIssuers() {
	for _, change := range allChanges() {
		for position := 1; position <= 2; position++ {
			chain := newChain(1)
			twin, unrelated := *chain[position], *chain[2]
			// A change may replace the issuer's key, so the twin has an issuer of its own.
			twin.issuer = &unrelated
			change.apply(&twin)
			trusted, sent := encodeAll(&twin, chain[2]), encodeAll(chain[0], chain[1])
			if position == 1 {
				trusted, sent = encodeAll(chain[2]), encodeAll(chain[0], &twin, chain[1])
			}
			judge(fmt.Sprintf("twin before level %d: %s", position, change.name), "", trusted, sent, nil)
		}
	}
	c := newChain(2)
	scenario := func(name string, trusted []*certificate, sent ...*certificate) {
		judge(name, defaultHost, encodeAll(trusted...), encodeAll(sent...), c[0].key)
	}
	scenario("missing intermediate", c[3:], c[0], c[2])
	scenario("reversed intermediates", c[3:], c[0], c[2], c[1])
	scenario("repeated certificates and the root", c[3:], c[0], c[0], c[1], c[1], c[2], c[3])
	scenario("intermediates among the trusted", c[1:], c[0])
	scenario("root only sent", newChain(0)[1:], c...)
	loop := *c[2]
	loop.issuer = c[1]
	scenario("loop", c[3:], c[0], c[1], &loop)
	scenario("loop and a way out", c[3:], c[0], c[1], &loop, c[2])
	foreign := *c[3]
	foreign.subject, foreign.key, foreign.issuer = commonName(12, "old root"), edwardsKey(2), &foreign
	cross := *c[3]
	cross.issuer = &foreign
	scenario("cross-signed root", []*certificate{&foreign}, c[0], c[1], c[2], &cross)
	scenario("cross-signed root, not needed", c[3:], c[0], c[1], c[2], &cross)
	again := *c[0]
	again.issuer = &again
	again.set(basicConstraints, true, sequence(isTrue))
	renewed := again
	renewed.serial = []byte{99}
	scenario("self-signed again with the same key", []*certificate{&again}, &renewed)
	maze := []*certificate{c[0]}
	for seed := range byte(12) {
		wrong := *c[1]
		wrong.key, wrong.issuer = edwardsKey(seed), &wrong
		maze = append(maze, &wrong)
	}
	scenario("many issuers that lead nowhere", c[3:], maze...)
	scenario("many issuers before the right one", c[3:], append(maze, c[1], c[2])...)
}

// combinations applies several changes to one chain. Half of the chains get only changes about policies.
func combinations(seed uint64, count int) {
	random := rand.New(rand.NewPCG(seed, 0))
	aboutPolicies := slices.DeleteFunc(slices.Clone(allChanges()), func(c change) bool { return !strings.Contains(c.name, "policy") })
	for index := range count {
		changes, number := allChanges(), 2+random.IntN(2)
		if index%2 == 0 {
			changes, number = aboutPolicies, 3+random.IntN(5)
		}
		chain := newChain(random.IntN(3))
		name := fmt.Sprintf("%d certificates", len(chain))
		for range number {
			change, position := changes[random.IntN(len(changes))], random.IntN(len(chain))
			change.apply(chain[position])
			name += fmt.Sprintf("; level %d: %s", position, change.name)
		}
		var peer *key
		if chain[0].key != curveKeys[0] {
			peer = chain[0].key
		}
		judgeChain(name, []string{"", defaultHost}[random.IntN(2)], chain, peer)
	}
}

// damagedCertificates changes each byte of a certificate before it is signed. The keys are fixed, and so are the results.
func damagedCertificates() {
	for position := range 2 {
		chain := newChain(1)
		for index, c := range chain {
			c.key = edwardsKey(byte(index))
		}
		for _, change := range allChanges() {
			if slices.Contains([]string{"path length 1, critical", "keyCertSign", "clientAuth, critical", "policy", "subject key id", "authority key id",
				"CRL distribution point", "authority information", "name URI:spiffe://shop.test/app", "permits DNS:shop.test, critical",
				"policy required later", "policy mapped", "any policy inhibited"}, change.name) {
				change.apply(chain[position])
			}
		}
		encoded := encodeAll(chain...)
		body := chain[position].body()
		for offset := range body {
			for _, bits := range []byte{0x01, 0x20, 0x80} {
				damaged, sent := slices.Clone(body), slices.Clone(encoded[:2])
				damaged[offset] ^= bits
				sent[position] = chain[position].sign(damaged)
				judge(fmt.Sprintf("level %d, byte %d, bits %#x", position, offset, bits), "", encoded[2:], sent, nil)
			}
		}
	}
}
