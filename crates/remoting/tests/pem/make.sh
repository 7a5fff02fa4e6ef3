#!/bin/sh
# Generates the files in this directory: one test-only key in the formats that users have, and an unsupported key.
# Needs OpenSSL 3.0: from 3.2 on it cannot create version 1 certificates.
set -eu
cd "$(dirname "$0")"
openssl req -x509 -days 36500 -newkey rsa:2048 -nodes -subj /CN=ca -keyout plain.key -out ca.crt
openssl req -new -key plain.key -subj /CN=a | openssl x509 -req -days 36500 -CA ca.crt -CAkey plain.key -out v1.crt
openssl rsa -traditional -in plain.key -out pkcs1.key
openssl rsa -traditional -des3 -in plain.key -out pkcs1-des3.key -passout pass:secret
openssl pkcs8 -topk8 -v2 aes-256-cbc -in plain.key -out aes.key -passout pass:secret
for cipher in PBE-SHA1-RC4-128 PBE-SHA1-3DES PBE-MD5-DES; do
  openssl pkcs8 -topk8 -v1 $cipher -provider legacy -provider default -in plain.key -out $cipher.key -passout pass:secret
done
openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-521 -out p521.key
