openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=nodes -days 365 \
  -keyout clients.key -out clients.crt
create
write_keys 127.0.1.1 a

cp clients.{crt,key} cluster/127.0.1.1
#> docs/security.md, TLS for clients and the datastore, 1
dynomite admin rolling-restart
for host in 127.0.{1,2,3}.1; do
  expect a redis-cli --raw --tls --cacert clients.crt -h $host -p 8104 get key1
  has_keys $host a
done
redis-cli --raw --tls --cacert clients.crt -h 127.0.2.1 -p 26379 sentinel get-master-addr-by-name mymaster |
  grep -x 8104

# The admin token changes.
OLD=$(cat cluster/admin_token)
echo another-token | tee cluster/admin_token cluster/*/admin_token
for host in 127.0.{1,2,3}.1; do
  cp clients.{crt,key} cluster/$host
  on $host
#> docs/security.md, Operators, 1
  healthy 3
  dynomite admin reload
  expect 401 curl -s -o /dev/null -w '%{http_code}\n' -X POST -H "Authorization: Bearer $OLD" $host:22222/v1/reload
done

# A rotation is cancelled after the nodes and their datastores have got the new password.
logins() { for server in 127.0.{1,2,3}.1:{8102,6379}; do redis-cli -u redis://$server auth $1; done | grep -cx OK; }
dynomite init cluster --rotate password --step begin
next=$(cat cluster/password.next)
until [ $(logins $next) = 6 ]; do sleep 0.1; done
dynomite init cluster --rotate password --step cancel
until [ $(logins $next) = 0 ]; do sleep 0.1; done
expect 6 logins $REDISCLI_AUTH
has_keys 127.0.2.1 a
