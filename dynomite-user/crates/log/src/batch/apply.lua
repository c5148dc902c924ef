-- Executes commands. Returns their replies.
-- ARGV: for each command the number of its words, and the words.
local function execute(first, last)
  if ARGV[first] == 'INSERT' then return insert(ARGV[first + 1], first + 2, last) end
  if ARGV[first] == 'REMOVED' then return dyno_removed(unpack(ARGV, first + 1, last)) end
  return redis.pcall(unpack(ARGV, first, last))
end
local replies, at = {}, 1
while at <= #ARGV do
  local last = at + ARGV[at]
  replies[#replies + 1], at = attempt(execute, at + 1, last), last + 1
end
return replies
