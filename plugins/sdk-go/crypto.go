package piko

import (
	"fmt"

	"piko/internal/abi"
)

// Digest hashes data in the node, which is faster than WebAssembly. hash is SHA-256, SHA-384, SHA-512 or SHA-1.
func Digest(hash string, data []byte) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CryptoDigest(abi.Ptr(hash), abi.Len(hash), abi.Ptr(data), abi.Len(data), ret)
	return liftBytes(operation{"Digest", hash}, ret)
}

// HMAC returns the HMAC of data. hash is as for Digest.
func HMAC(hash string, key, data []byte) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CryptoHmac(abi.Ptr(hash), abi.Len(hash), abi.Ptr(key), abi.Len(key), abi.Ptr(data), abi.Len(data), ret)
	return liftBytes(operation{"HMAC", hash}, ret)
}

// VerifyHMAC checks an HMAC in constant time.
func VerifyHMAC(hash string, key, data, tag []byte) (bool, error) {
	return verify("VerifyHMAC", abi.CryptoVerifyHmac, hash, key, data, tag)
}

// VerifySignature checks a signature. algorithm is a JOSE name such as RS256, PS256, ES256 or EdDSA. key is a JWK, or a
// SubjectPublicKeyInfo in DER or PEM.
func VerifySignature(algorithm string, key, data, signature []byte) (bool, error) {
	return verify("VerifySignature", abi.CryptoVerify, algorithm, key, data, signature)
}

// Sign returns the signature of data. algorithm is as for VerifySignature. key is a private JWK, or an unencrypted
// PKCS #8, PKCS #1 or SEC 1 key in DER or PEM. An ECDSA signature is r || s, as in a JWT.
func Sign(algorithm string, key, data []byte) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CryptoSign(abi.Ptr(algorithm), abi.Len(algorithm), abi.Ptr(key), abi.Len(key), abi.Ptr(data), abi.Len(data), ret)
	return liftBytes(operation{"Sign", algorithm}, ret)
}

// Encrypt returns the AES-GCM ciphertext of data, followed by its tag of 16 bytes. algorithm is A128GCM or A256GCM, with
// a key of 16 or 32 bytes. nonce has 12 bytes, and must never be used twice with one key. aad is authenticated but not
// encrypted.
func Encrypt(algorithm string, key, nonce, aad, data []byte) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CryptoEncrypt(abi.Ptr(algorithm), abi.Len(algorithm), abi.Ptr(key), abi.Len(key), abi.Ptr(nonce), abi.Len(nonce),
		abi.Ptr(aad), abi.Len(aad), abi.Ptr(data), abi.Len(data), ret)
	return liftBytes(operation{"Encrypt", algorithm}, ret)
}

// Decrypt is the inverse of Encrypt. The error is ErrNotAuthentic if data is not from Encrypt with these arguments.
func Decrypt(algorithm string, key, nonce, aad, data []byte) ([]byte, error) {
	ret := abi.Begin()
	defer abi.End()
	abi.CryptoDecrypt(abi.Ptr(algorithm), abi.Len(algorithm), abi.Ptr(key), abi.Len(key), abi.Ptr(nonce), abi.Len(nonce),
		abi.Ptr(aad), abi.Len(aad), abi.Ptr(data), abi.Len(data), ret)
	if err := (operation{"Decrypt", algorithm}).result(ret, 4, cryptoErrors); err != nil {
		return nil, err
	}
	plaintext := abi.OptionalBytes(ret + 4)
	if plaintext == nil {
		return nil, fmt.Errorf("Decrypt %q: %w", algorithm, ErrNotAuthentic)
	}
	return plaintext, nil
}

func liftBytes(op operation, ret uint32) ([]byte, error) {
	if err := op.result(ret, 4, cryptoErrors); err != nil {
		return nil, err
	}
	return abi.Bytes(ret + 4), nil
}

func verify(
	function string, call func(_, _, _, _, _, _, _, _, _ uint32), algorithm string, key, data, signature []byte,
) (bool, error) {
	ret := abi.Begin()
	defer abi.End()
	call(abi.Ptr(algorithm), abi.Len(algorithm), abi.Ptr(key), abi.Len(key), abi.Ptr(data), abi.Len(data),
		abi.Ptr(signature), abi.Len(signature), ret)
	err := operation{function, algorithm}.result(ret, 1, cryptoErrors)
	return err == nil && abi.U8(ret+1) != 0, err
}
