package main

// This file writes certificates and keys in the ways that tools and people do.

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"maps"
	"slices"
	"strings"
)

func keyFiles() {
	curve, short := curveKey(elliptic.P384()), rsaKey(1024)
	// Deprecated because it is hardly faster, but OpenSSL still makes such keys.
	primes := newKey(must(rsa.GenerateMultiPrimeKey(rand.Reader, 3, 1024)))
	pkcs8 := func(of *key) []byte { return must(x509.MarshalPKCS8PrivateKey(of.private)) }
	pkcs1 := func(of *key) []byte { return x509.MarshalPKCS1PrivateKey(of.private.(*rsa.PrivateKey)) }
	number := must(curve.private.(*ecdsa.PrivateKey).Bytes())
	named := der(0xa0, oid("1.3.132.0.34"))
	for _, format := range []struct {
		name string
		key  *key
		der  []byte
	}{
		{"RSA in PKCS #1", short, pkcs1(short)},
		{"RSA in PKCS #8", short, pkcs8(short)},
		{"three primes in PKCS #1", primes, pkcs1(primes)},
		{"three primes in PKCS #8", primes, pkcs8(primes)},
		{"ECDSA in PKCS #8", curve, pkcs8(curve)},
		{"SEC 1", curve, must(x509.MarshalECPrivateKey(curve.private.(*ecdsa.PrivateKey)))},
		{"SEC 1 without the public key", curve, sequence(integer(1), der(4, number), named)},
		{"SEC 1 with a leading zero", curve, sequence(integer(1), der(4, []byte{0}, number), named)},
		{"Ed25519", edwardsKey(1), pkcs8(edwardsKey(1))},
		{"Ed25519 with its public key", edwardsKey(1), sequence(integer(1), pkcs8(edwardsKey(1))[5:], der(0x81, edwardsKey(1).public[11:]))},
	} {
		for _, label := range []string{"PRIVATE KEY", "RSA PRIVATE KEY", "EC PRIVATE KEY", "ECDSA PRIVATE KEY"} {
			judgeFiles(format.name+" as "+label, certificateFor(format.key), inPEM(label, format.der))
		}
	}
	chain, own := certificateFor(curve), inPEM("PRIVATE KEY", pkcs8(curve))
	layouts := map[string]func(string) string{
		"CRLF":                func(file string) string { return strings.ReplaceAll(file, "\n", "\r\n") },
		"trailing spaces":     func(file string) string { return strings.ReplaceAll(file, "\n", " \t\n") },
		"blank lines":         func(file string) string { return strings.ReplaceAll(file, "\n", "\n\n") },
		"no last newline":     strings.TrimSpace,
		"text around":         func(file string) string { return "Bag Attributes\n  name: ü\n" + file + "end\n" },
		"a header":            func(file string) string { return strings.Replace(file, "-----\n", "-----\nComment: mine\n\n", 1) },
		"indented base64":     func(file string) string { return strings.Replace(file, "-----\n", "-----\n  ", 1) },
		"EC PARAMETERS first": func(file string) string { return inPEM("EC PARAMETERS", oid("1.3.132.0.34")) + file },
		"a cut block first":   func(file string) string { return file[:60] + "\n" + file },
		"a bad block first":   func(file string) string { return strings.Replace(file, "-----\n", "-----\n!", 1) + file },
		"both in one file":    func(string) string { return own + chain },
		"indented":            func(file string) string { return " " + strings.ReplaceAll(file, "\n", "\n ") },
		"in base64":           func(file string) string { return base64.StdEncoding.EncodeToString([]byte(file)) },
		"empty":               func(string) string { return "" },
	}
	for _, name := range slices.Sorted(maps.Keys(layouts)) {
		judgeFiles("certificate: "+name, layouts[name](chain), own)
		judgeFiles("key: "+name, chain, layouts[name](own))
	}
	judgeFiles("switched", own, chain)
	judgeFiles("another key", chain, inPEM("PRIVATE KEY", pkcs8(short)))
	judgeFiles("issuer first", certificateFor(short)+chain, own)
	judgeFiles("encrypted", chain, inPEM("ENCRYPTED PRIVATE KEY", sequence(sequence(oid("1.2.840.113549.1.5.13")), der(4, number))))
	judgeFiles("cut key", chain, inPEM("PRIVATE KEY", pkcs8(curve)[:60]))
}

func certificateFor(own *key) string {
	leaf := newChain(0)[0]
	leaf.key = own
	return inPEM("CERTIFICATE", leaf.encode())
}

func judgeFiles(name, chain, own string) {
	result := verdict{Name: name, Chain: chain, Key: own}
	if _, err := tls.X509KeyPair([]byte(chain), []byte(own)); err != nil {
		result.Refusal = err.Error()
	}
	check(output.Encode(result))
}
