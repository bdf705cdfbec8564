module.exports = require("@anvilmq/client/bullmq");
