// Encrypts and decrypts with Dapr's own library, to compare with.
//
//	go mod init documents && go get github.com/dapr/kit@v0.19.0
//	go run make.go encrypt KEY_FILE ALGORITHM CIPHER KEY_NAME < document > encrypted
//	go run make.go decrypt KEY_FILE < encrypted > document
//
// The documents beside this file were made by it, from N times the letters a to z (cut at the length in the name):
//
//	short-3.enc        secret.key    AES aes-gcm            secret.key
//	long-65600.enc     secret.key    AES chacha20-poly1305  secret.key
//	unnamed-26.enc     private.pem   RSA aes-gcm            (none)
package main

import (
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/dapr/kit/crypto"
	v1 "github.com/dapr/kit/schemes/enc/v1"
)

func check(err error) {
	if err != nil {
		panic(err)
	}
}

func main() {
	raw, err := os.ReadFile(os.Args[2])
	check(err)
	kind := ""
	if filepath.Ext(os.Args[2]) == ".json" {
		kind = "application/json"
	}
	key, err := crypto.ParseKey(raw, kind)
	check(err)
	var out io.Reader
	if os.Args[1] == "encrypt" {
		cipher := v1.Cipher(strings.ToUpper(os.Args[4]))
		out, err = v1.Encrypt(os.Stdin, v1.EncryptOptions{
			Algorithm:         v1.KeyAlgorithm(os.Args[3]),
			KeyName:           "key",
			DecryptionKeyName: os.Args[5],
			OmitKeyName:       os.Args[5] == "",
			Cipher:            &cipher,
			WrapKeyFn: func(own []byte, algorithm, _ string, nonce []byte) ([]byte, []byte, error) {
				return crypto.Encrypt(own, algorithm, key, nonce, nil)
			},
		})
	} else {
		out, err = v1.Decrypt(os.Stdin, v1.DecryptOptions{
			KeyName: "key",
			UnwrapKeyFn: func(wrapped []byte, algorithm, _ string, nonce, tag []byte) ([]byte, error) {
				return crypto.Decrypt(wrapped, algorithm, key, nonce, tag, nil)
			},
		})
	}
	check(err)
	_, err = io.Copy(os.Stdout, out)
	check(err)
}
