module.exports = require("@anvilmq/client/groupmq");
