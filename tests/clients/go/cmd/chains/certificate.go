package main

// This file writes certificates field by field, because crypto/x509 refuses to make the unusual ones.

import (
	"bytes"
	"crypto"
	"crypto/ecdsa"
	"crypto/ed25519"
	"crypto/elliptic"
	_ "crypto/md5"
	"crypto/rand"
	"crypto/rsa"
	_ "crypto/sha1"
	"crypto/x509"
	"encoding/asn1"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
)

type key struct {
	private crypto.Signer
	// public is the SubjectPublicKeyInfo.
	public []byte
}

type extension struct {
	id       string
	critical bool
	value    []byte
}

type certificate struct {
	version             int
	serial, subject     []byte
	notBefore, notAfter []byte
	key                 *key
	extensions          []extension
	issuer              *certificate
	// issuerName replaces the issuer's subject, and signer its key.
	issuerName []byte
	signer     *key
	hash       crypto.Hash
	// pssSalt is the length of the salt if RSA signs with PSS.
	pssSalt int
}

const (
	subjectKeyID     = "2.5.29.14"
	keyUsage         = "2.5.29.15"
	alternativeNames = "2.5.29.17"
	basicConstraints = "2.5.29.19"
	constraints      = "2.5.29.30"
	policies         = "2.5.29.32"
	authorityKeyID   = "2.5.29.35"
	extendedKeyUsage = "2.5.29.37"
	defaultHost      = "a.shop.test"
)

var null = []byte{5, 0}
var isTrue = []byte{1, 1, 0xff}

var curveKeys = []*key{curveKey(elliptic.P256()), curveKey(elliptic.P256()), curveKey(elliptic.P256()), curveKey(elliptic.P256())}

func newKey(private crypto.Signer) *key {
	return &key{private, must(x509.MarshalPKIXPublicKey(private.Public()))}
}

func curveKey(curve elliptic.Curve) *key {
	return newKey(must(ecdsa.GenerateKey(curve, rand.Reader)))
}

func edwardsKey(seed byte) *key {
	return newKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{seed}, ed25519.SeedSize)))
}

func rsaKey(bits int) *key {
	defer allowShortKeys()()
	return newKey(must(rsa.GenerateKey(rand.Reader, bits)))
}

// allowShortKeys lifts Go's minimum for RSA keys, until its result is called.
func allowShortKeys() func() {
	check(os.Setenv("GODEBUG", "rsa1024min=0"))
	return func() { check(os.Unsetenv("GODEBUG")) }
}

// newChain returns a valid chain: a peer's certificate, up to two intermediates, and a root.
func newChain(intermediates int) []*certificate {
	chain := make([]*certificate, intermediates+2)
	for position := len(chain) - 1; position >= 0; position-- {
		c := &certificate{version: 3, serial: []byte{byte(position + 1)}, key: curveKeys[position], hash: crypto.SHA256}
		c.subject = commonName(12, fmt.Sprint("level ", position))
		c.notBefore, c.notAfter = der(0x17, []byte("000101000000Z")), der(0x18, []byte("29990101000000Z"))
		c.issuer = c
		if position+1 < len(chain) {
			c.issuer = chain[position+1]
		}
		if position == 0 {
			c.set(alternativeNames, false, sequence(generalName("DNS:"+defaultHost)))
		} else {
			c.set(basicConstraints, true, sequence(isTrue))
		}
		chain[position] = c
	}
	return chain
}

// set adds or replaces an extension; without a value, it removes it.
func (c *certificate) set(id string, critical bool, value []byte) {
	c.extensions = slices.DeleteFunc(slices.Clone(c.extensions), func(e extension) bool { return e.id == id })
	if value != nil {
		c.extensions = append(c.extensions, extension{id, critical, value})
	}
}

func (c *certificate) signingKey() *key {
	if c.signer != nil {
		return c.signer
	}
	return c.issuer.key
}

func (c *certificate) algorithm() []byte {
	switch c.signingKey().private.(type) {
	case *rsa.PrivateKey:
		if c.usesPSS() {
			hash := sequence(oid(fmt.Sprint("2.16.840.1.101.3.4.2.", c.hash.Size()/16-1)), null)
			mask := sequence(oid("1.2.840.113549.1.1.8"), hash)
			return sequence(oid("1.2.840.113549.1.1.10"), sequence(der(0xa0, hash), der(0xa1, mask), der(0xa2, integer(c.pssSalt))))
		}
		last := map[crypto.Hash]int{crypto.MD5: 4, crypto.SHA1: 5, crypto.SHA224: 14, crypto.SHA256: 11, crypto.SHA384: 12, crypto.SHA512: 13}
		return sequence(oid(fmt.Sprint("1.2.840.113549.1.1.", last[c.hash])), null)
	case *ecdsa.PrivateKey:
		last := map[crypto.Hash]string{crypto.MD5: "9", crypto.SHA1: "1", crypto.SHA224: "3.1", crypto.SHA256: "3.2", crypto.SHA384: "3.3", crypto.SHA512: "3.4"}
		return sequence(oid("1.2.840.10045.4." + last[c.hash]))
	}
	return sequence(oid("1.3.101.112"))
}

func (c *certificate) usesPSS() bool {
	return c.pssSalt > 0 && c.hash.Size() >= 32
}

// body returns what the issuer signs.
func (c *certificate) body() []byte {
	var version, extensions []byte
	if c.version > 1 {
		version = der(0xa0, integer(c.version-1))
	}
	if c.version > 2 && len(c.extensions) > 0 {
		for _, e := range c.extensions {
			var critical []byte
			if e.critical {
				critical = isTrue
			}
			extensions = append(extensions, sequence(oid(e.id), critical, der(4, e.value))...)
		}
		extensions = der(0xa3, sequence(extensions))
	}
	issuer := c.issuerName
	if issuer == nil {
		issuer = c.issuer.subject
	}
	return sequence(version, der(2, c.serial), c.algorithm(), issuer, sequence(c.notBefore, c.notAfter), c.subject, c.key.public, extensions)
}

func (c *certificate) encode() []byte {
	return c.sign(c.body())
}

func (c *certificate) sign(body []byte) []byte {
	defer allowShortKeys()()
	signer := c.signingKey().private
	var options crypto.SignerOpts = c.hash
	switch signer.(type) {
	case ed25519.PrivateKey:
		options = crypto.Hash(0)
	case *rsa.PrivateKey:
		if c.usesPSS() {
			options = &rsa.PSSOptions{Hash: c.hash, SaltLength: c.pssSalt}
		}
	}
	// A key that is too short for the hash leaves the signature empty, which makes one more bad certificate.
	signature, _ := crypto.SignMessage(signer, rand.Reader, body, options)
	return sequence(body, c.algorithm(), der(3, []byte{0}, signature))
}

func encodeAll(certificates ...*certificate) [][]byte {
	var encoded [][]byte
	for _, c := range certificates {
		encoded = append(encoded, c.encode())
	}
	return encoded
}

func der(tag byte, parts ...[]byte) []byte {
	content := bytes.Join(parts, nil)
	return must(asn1.Marshal(asn1.RawValue{Class: int(tag >> 6), IsCompound: tag&0x20 != 0, Tag: int(tag & 0x1f), Bytes: content}))
}

func sequence(parts ...[]byte) []byte {
	return der(0x30, parts...)
}

func integer(number int) []byte {
	return must(asn1.Marshal(number))
}

func oid(dotted string) []byte {
	return der(6, must(must(x509.ParseOID(dotted)).MarshalBinary()))
}

func attribute(id string, tag byte, text string) []byte {
	return der(0x31, sequence(oid(id), der(tag, []byte(text))))
}

func commonName(tag byte, text string) []byte {
	return sequence(attribute("2.5.4.3", tag, text))
}

// generalName reads OpenSSL's notation, such as DNS:a.test or IP:10.0.0.0/8.
func generalName(text string) []byte {
	kind, value, _ := strings.Cut(text, ":")
	switch kind {
	case "IP":
		if network, err := netip.ParsePrefix(value); err == nil {
			mask := make([]byte, network.Addr().BitLen()/8)
			for bit := range network.Bits() {
				mask[bit/8] |= 0x80 >> (bit % 8)
			}
			return der(0x87, network.Addr().AsSlice(), mask)
		}
		return der(0x87, netip.MustParseAddr(value).AsSlice())
	case "dirName":
		return der(0xa4, commonName(12, value))
	case "UPN":
		return der(0xa0, oid("1.3.6.1.4.1.311.20.2.3"), der(0xa0, der(12, []byte(value))))
	}
	return der(map[string]byte{"email": 0x81, "DNS": 0x82, "URI": 0x86, "rawIP": 0x87}[kind], []byte(value))
}

// subtrees returns name constraints, permitted with the tag 0xa0 and excluded with 0xa1.
func subtrees(tag byte, bases ...string) []byte {
	var trees []byte
	for _, base := range bases {
		trees = append(trees, sequence(generalName(base))...)
	}
	return der(tag, trees)
}
