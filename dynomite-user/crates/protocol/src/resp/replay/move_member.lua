-- Moves the member that another replica has moved between two sets. Returns 1 if the source has it already.
-- KEYS: source, destination; ARGV: member
redis.call('SADD', KEYS[2], ARGV[1])
return redis.call('SREM', KEYS[1], ARGV[1])
