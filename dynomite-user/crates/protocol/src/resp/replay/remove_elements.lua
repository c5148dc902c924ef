-- Removes the elements that another replica has taken from one end of a list.
-- KEYS: list; ARGV: 1 for its head or -1 for its tail, element…
local count = 0
for at = 2, #ARGV do count = count + redis.call('LREM', KEYS[1], ARGV[1], ARGV[at]) end
return count
