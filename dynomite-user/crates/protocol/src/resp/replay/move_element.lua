-- Moves the element that another replica has moved between two lists. Returns 1 if the source has it already.
-- A list that is rotated never becomes empty, and so keeps its time to live.
-- KEYS: source, destination; ARGV: 1 for the source's head or -1 for its tail, LPUSH or RPUSH, element
redis.call(ARGV[2], KEYS[2], ARGV[3])
return redis.call('LREM', KEYS[1], ARGV[1], ARGV[3])
