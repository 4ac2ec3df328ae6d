package main

// This file lists changes to one certificate, each of which makes sense at every position of a chain.

import (
	"bytes"
	"crypto"
	"crypto/elliptic"
	"encoding/hex"
	"sync"
)

type change struct {
	name  string
	apply func(*certificate)
}

var allChanges = sync.OnceValue(func() []change {
	return append(append(fieldChanges(), keyChanges()...), extensionChanges()...)
})

func fieldChanges() []change {
	subject := func(name string, encoded []byte) change {
		return change{"subject " + name, func(c *certificate) { c.subject = encoded }}
	}
	serial := func(name string, encoded ...byte) change {
		return change{"serial " + name, func(c *certificate) { c.serial = encoded }}
	}
	return []change{
		{"unchanged", func(*certificate) {}},
		{"version 1", func(c *certificate) { c.version = 1 }},
		{"version 2", func(c *certificate) { c.version = 2 }},
		{"version 4", func(c *certificate) { c.version = 4 }},
		{"expired", func(c *certificate) { c.notAfter = der(0x17, []byte("010101000000Z")) }},
		{"not yet valid", func(c *certificate) { c.notBefore = der(0x18, []byte("29980101000000Z")) }},
		{"valid since year 1", func(c *certificate) { c.notBefore = der(0x18, []byte("00010101000000Z")) }},
		{"valid since 1950", func(c *certificate) { c.notBefore = der(0x17, []byte("500101000000Z")) }},
		{"valid until 9999", func(c *certificate) { c.notAfter = der(0x18, []byte("99991231235959Z")) }},
		{"valid since February 30", func(c *certificate) { c.notBefore = der(0x17, []byte("000230000000Z")) }},
		{"named like its issuer", func(c *certificate) { c.subject = c.issuer.subject }},
		{"issuer in other case", func(c *certificate) {
			c.issuerName = bytes.Replace(c.issuer.subject, []byte("level"), []byte("LEVEL"), 1)
		}},
		{"signed by a stranger", func(c *certificate) { c.signer = edwardsKey(9) }},
		serial("zero", 0),
		serial("negative", 0x80, 1),
		serial("padded", 0, 1),
		serial("of 30 bytes", bytes.Repeat([]byte{1}, 30)...),
		subject("empty", sequence()),
		subject("host name", commonName(12, "elsewhere.example.org")),
		subject("with spaces and dots", commonName(12, "Dr. Jürgen Müller.jr")),
		subject("email", sequence(attribute("2.5.4.3", 12, "x"), attribute("1.2.840.113549.1.9.1", 22, "x@example.org"))),
		subject("email in UTF-8", sequence(attribute("1.2.840.113549.1.9.1", 12, "x@example.org"))),
		subject("printable with * and &", commonName(19, "*.a&b")),
		subject("printable with _", commonName(19, "a_b")),
		subject("Latin-1", commonName(20, "m\xe4rz")),
		subject("BMP", commonName(30, "\x00m\x00\xe4")),
		subject("universal", commonName(28, "\x00\x00\x00m")),
		subject("numeric with letters", commonName(18, "1a")),
		subject("bad UTF-8", commonName(12, "m\xe4rz")),
		subject("bad IA5", commonName(22, "m\xe4rz")),
		subject("unsorted set", sequence(der(0x31, sequence(oid("2.5.4.10"), der(12, []byte("o"))), sequence(oid("2.5.4.3"), der(12, []byte("c")))))),
	}
}

func keyChanges() []change {
	ownKey := func(name string, own *key) change {
		return change{"key " + name, func(c *certificate) { c.key = own }}
	}
	long := rsaKey(2048)
	signed := func(name string, issuer *key, hash crypto.Hash, salt int) change {
		return change{"signed with " + name, func(c *certificate) { c.issuer.key, c.hash, c.pssSalt = issuer, hash, salt }}
	}
	curve := curveKey(elliptic.P256())
	point := curve.public[len(curve.public)-65:]
	onCurve := func(id string, point []byte) *key {
		return &key{curve.private, sequence(sequence(oid("1.2.840.10045.2.1"), oid(id)), der(3, []byte{0}, point))}
	}
	// The generator of that curve.
	koblitz := must(hex.DecodeString("0479be667ef9dcbbac55a06295ce870b07029bfcdb2dce28d959f2815b16f81798483ada7726a3c4655da4fbfc0e1108a8fd17b448a68554199c47d08ffb10d4b8"))
	modulus := long.public[19:]
	return []change{
		ownKey("RSA 768", rsaKey(768)),
		ownKey("RSA 1024", rsaKey(1024)),
		ownKey("RSA 2048", long),
		ownKey("RSA without NULL", &key{long.private, sequence(sequence(oid("1.2.840.113549.1.1.1")), modulus)}),
		ownKey("RSA-PSS", &key{long.private, sequence(sequence(oid("1.2.840.113549.1.1.10")), modulus)}),
		ownKey("P-224", curveKey(elliptic.P224())),
		ownKey("P-384", curveKey(elliptic.P384())),
		ownKey("P-521", curveKey(elliptic.P521())),
		ownKey("compressed", onCurve("1.2.840.10045.3.1.7", append([]byte{2 + point[64]&1}, point[1:33]...))),
		ownKey("secp256k1", onCurve("1.3.132.0.10", koblitz)),
		ownKey("Ed25519", edwardsKey(1)),
		signed("RSA and MD5", long, crypto.MD5, 0),
		signed("RSA and SHA-1", long, crypto.SHA1, 0),
		signed("RSA and SHA-224", long, crypto.SHA224, 0),
		signed("RSA and SHA-512", long, crypto.SHA512, 0),
		signed("PSS and SHA-256", long, crypto.SHA256, 32),
		signed("PSS and SHA-384", long, crypto.SHA384, 48),
		signed("PSS and SHA-512", long, crypto.SHA512, 64),
		signed("PSS and a long salt", long, crypto.SHA256, 222),
		signed("ECDSA and SHA-1", curve, crypto.SHA1, 0),
		signed("ECDSA and SHA-384", curve, crypto.SHA384, 0),
		signed("ECDSA and SHA-512", curve, crypto.SHA512, 0),
	}
}

func extensionChanges() []change {
	var changes []change
	// Each extension is tried as critical and as not critical.
	add := func(name, id string, value []byte) {
		changes = append(changes, change{name, func(c *certificate) { c.set(id, false, value) }})
		changes = append(changes, change{name + ", critical", func(c *certificate) { c.set(id, true, value) }})
	}
	add("no basic constraints", basicConstraints, nil)
	add("CA:TRUE", basicConstraints, sequence(isTrue))
	add("CA:FALSE", basicConstraints, sequence())
	add("CA:FALSE spelled out", basicConstraints, sequence([]byte{1, 1, 0}))
	add("CA:FALSE with path length", basicConstraints, sequence(integer(0)))
	add("path length 0", basicConstraints, sequence(isTrue, integer(0)))
	add("path length 1", basicConstraints, sequence(isTrue, integer(1)))
	add("path length -1", basicConstraints, sequence(isTrue, integer(-1)))
	add("keyCertSign", keyUsage, der(3, []byte{2, 0x04}))
	add("digitalSignature", keyUsage, der(3, []byte{7, 0x80}))
	add("keyEncipherment", keyUsage, der(3, []byte{5, 0x20}))
	add("key usage with trailing zeros", keyUsage, der(3, []byte{0, 0x86, 0}))
	add("serverAuth", extendedKeyUsage, sequence(oid("1.3.6.1.5.5.7.3.1")))
	add("clientAuth", extendedKeyUsage, sequence(oid("1.3.6.1.5.5.7.3.2")))
	add("anyExtendedKeyUsage", extendedKeyUsage, sequence(oid("2.5.29.37.0")))
	add("server gated cryptography", extendedKeyUsage, sequence(oid("2.16.840.1.113730.4.1")))
	add("no extended key usages", extendedKeyUsage, sequence())
	policy, other, anyPolicy := oid("1.3.6.1.4.1.32473.1"), oid("1.3.6.1.4.1.32473.2"), oid("2.5.29.32.0")
	add("policy", policies, sequence(sequence(policy)))
	add("other policy", policies, sequence(sequence(other)))
	add("any policy", policies, sequence(sequence(anyPolicy)))
	add("policy twice", policies, sequence(sequence(policy), sequence(policy)))
	add("policy with a statement", policies, sequence(sequence(policy, sequence(sequence(oid("1.3.6.1.5.5.7.2.1"), der(22, []byte("https://shop.test")))))))
	add("policy required", "2.5.29.36", sequence(der(0x80, []byte{0})))
	add("policy required later", "2.5.29.36", sequence(der(0x80, []byte{2})))
	add("policy mapping inhibited", "2.5.29.36", sequence(der(0x81, []byte{0})))
	add("policy mapped", "2.5.29.33", sequence(sequence(other, policy)))
	add("any policy mapped", "2.5.29.33", sequence(sequence(anyPolicy, policy)))
	add("any policy inhibited", "2.5.29.54", integer(0))
	add("subject key id", subjectKeyID, der(4, []byte("own")))
	add("authority key id", authorityKeyID, sequence(der(0x80, []byte("another"))))
	add("authority serial number", authorityKeyID, sequence(der(0xa1, generalName("dirName:old")), der(0x82, []byte{77})))
	add("CRL distribution point", "2.5.29.31", sequence(sequence(der(0xa0, der(0xa0, generalName("URI:ldap:///CN=Shop CA"))))))
	add("relative CRL distribution point", "2.5.29.31", sequence(sequence(der(0xa0, der(0xa1, sequence(oid("2.5.4.3"), der(12, []byte("x"))))))))
	add("authority information", "1.3.6.1.5.5.7.1.1", sequence(sequence(oid("1.3.6.1.5.5.7.48.2"), generalName("URI:http://shop.test/ca"))))
	add("Netscape type for email", "2.16.840.1.113730.1.1", der(3, []byte{5, 0x20}))
	add("Netscape type as text", "2.16.840.1.113730.1.1", der(22, []byte("server")))
	add("Microsoft template", "1.3.6.1.4.1.311.21.7", sequence(policy, integer(100)))
	add("issuer's alternative name", "2.5.29.18", sequence(generalName("DNS:ca.test")))
	add("unknown extension", "1.2.840.113556.1.8000.2554.1.2.3", []byte("not DER"))
	add("extension named by a UUID", "2.25.329800735698586629295641978511506172918", null)
	add("usage named by a UUID", extendedKeyUsage, sequence(oid("2.5.29.37.0"), oid("2.25.329800735698586629295641978511506172918")))
	add("policy named by a UUID", policies, sequence(sequence(oid("2.25.329800735698586629295641978511506172918"))))
	add("no alternative names", alternativeNames, nil)
	add("empty alternative names", alternativeNames, sequence())
	add("only a principal name", alternativeNames, sequence(generalName("UPN:app@shop.test")))
	for _, name := range []string{"DNS:*.shop.test", "DNS:other.test", "DNS:m\xe4rz", "DNS:a..b", "DNS:", "IP:10.0.0.1", "rawIP:12345",
		"dirName:x", "email:app@shop.test", "email:nobody", "URI:spiffe://shop.test/app", "URI:urn:uuid:1", "URI:/path", "URI://a..b/",
		"URI:http://a b/", "URI:http://a:port/", "URI:http://a/%zz", "URI::x", "URI:https://[::1]:1/"} {
		add("name "+quoted(name), alternativeNames, sequence(generalName("DNS:"+defaultHost), generalName(name)))
	}
	for _, base := range []string{"DNS:shop.test", "DNS:other.test", "DNS:a..b", "dirName:x", "UPN:@shop.test", "email:shop.test",
		"email:@shop.test", "URI:10.0.0.1", "IP:10.0.0.0/8", "rawIP:1234\xff\x00\xff\x00", "rawIP:1234"} {
		add("permits "+quoted(base), constraints, sequence(subtrees(0xa0, base)))
	}
	add("empty constraints", constraints, sequence())
	for _, id := range []string{basicConstraints, keyUsage, extendedKeyUsage, alternativeNames, constraints, policies, subjectKeyID, authorityKeyID} {
		add("malformed "+id, id, null)
	}
	twice := extension{id: "1.3.6.1.4.1.32473.3", value: null}
	return append(changes, change{"extension twice", func(c *certificate) { c.extensions = append(c.extensions, twice, twice) }})
}
