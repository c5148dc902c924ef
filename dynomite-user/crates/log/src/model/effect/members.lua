-- Returns true if the members of a set can expire in this datastore.
local dyno_knows_members
local function dyno_members_expire()
  if dyno_knows_members == nil then dyno_knows_members = pcall(redis.acl_check_cmd, 'SPEXPIRETIME', '', 'MEMBERS', 1, '') end
  return dyno_knows_members
end
