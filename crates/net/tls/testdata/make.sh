#!/bin/sh
# Creates the test certificates and keys that rcgen cannot create. Needs OpenSSL 3.
set -eu
cd "$(dirname "$0")"
days=36500
openssl ecparam -genkey -name prime256v1 -noout -out ca.key
openssl req -x509 -new -key ca.key -subj "/CN=test CA" -days $days -out ca.pem
# Version 1: a certificate without extensions. The key file begins with the block "EC PARAMETERS".
openssl ecparam -genkey -name prime256v1 -out version1.key
openssl req -new -key version1.key -subj "/CN=alice" -out version1.csr
openssl x509 -req -in version1.csr -CA ca.pem -CAkey ca.key -set_serial 4660 -days $days -out version1.pem
# RSA keys: one that is too short, and one in PKCS#1 format.
openssl genrsa -traditional -out rsa1024.key 1024
openssl req -x509 -new -key rsa1024.key -subj "/CN=short" -days $days -out rsa1024.pem
openssl genrsa -traditional -out pkcs1.key 2048
openssl req -x509 -new -key pkcs1.key -subj "/CN=rsa" -days $days -out pkcs1.pem
# Keys with a password, in the traditional format and in PKCS#8.
openssl rsa -in pkcs1.key -traditional -aes256 -passout pass:secret -out old-password.key
openssl pkcs8 -topk8 -in pkcs1.key -passout pass:secret -out new-password.key
rm ca.key version1.csr
